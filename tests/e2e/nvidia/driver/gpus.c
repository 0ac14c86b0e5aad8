/* The imitated GPUs, and the state that tests give them. */

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <sys/file.h>
#include <unistd.h>

#include "driver.h"

#define UUID(first) {first, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15}

/* As on many servers, the device files are not numbered in the order of the PCI bus. */
const struct gpu gpus[GPU_COUNT] = {
    {.id = 0x1700, .pci_bus = 0x17, .minor = 2, .uuid = UUID(0xd0)},
    {.id = 0x3100, .pci_bus = 0x31, .minor = 3, .uuid = UUID(0xa1)},
    {.id = 0xb100, .pci_bus = 0xb1, .minor = 0, .uuid = UUID(0xc2)},
    {.id = 0xca00, .pci_bus = 0xca, .minor = 1, .uuid = UUID(0xb3)},
};

const struct gpu *gpu_with_id(NvU32 id)
{
    for (int index = 0; index < GPU_COUNT; index++) {
        if (gpus[index].id == id)
            return &gpus[index];
    }
    return NULL;
}

/* The process that holds memory of a GPU, or a pid of 0. The file `process-INDEX` has a pid and a
 * number of bytes. The memory is free again when that process has ended. */
struct process process_on(const struct gpu *gpu)
{
    const struct process none = {0};
    char path[64];
    snprintf(path, sizeof path, STATE "/process-%td", gpu - gpus);
    FILE *file = fopen(path, "re");
    if (!file)
        return none;

    struct process process;
    int fields = fscanf(file, "%d %llu", &process.pid, &process.bytes);
    fclose(file);

    if (fields != 2 || (kill(process.pid, 0) != 0 && errno == ESRCH))
        return none;
    return process;
}

/* Without persistence mode, the driver starts a GPU when a process opens its device file. Here
 * that takes as long as a test keeps the file `gate` locked. */
void wait_until_started(void)
{
    int gate = open(STATE "/gate", O_RDONLY | O_CLOEXEC);
    if (gate < 0)
        return;

    while (flock(gate, LOCK_SH) != 0 && errno == EINTR)
        continue;
    close(gate);
}

/* A test turns a fault on by creating a file with its name. */
NvBool has_fault(const char *name)
{
    char path[64];
    snprintf(path, sizeof path, STATE "/%s", name);
    return access(path, F_OK) == 0;
}

/* After an update of the driver's packages, the kernel has the old version until a reboot. */
const char *kernel_version(void)
{
    return has_fault("outdated") ? "525.60.13" : DRIVER_VERSION;
}
