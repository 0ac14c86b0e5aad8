/* A stand-in for NVIDIA's kernel driver, as a library that every process preloads.
 *
 * NVIDIA's libraries talk to the kernel driver with `ioctl` calls on device files. The structures
 * and numbers of these calls come from the headers of NVIDIA's open kernel modules. */
#pragma once

#include <stddef.h>
#include <sys/types.h>

#include <nvtypes.h>

/* The files with which tests control the driver. machine.py writes them. */
#define STATE "/etc/stand-in"

#define GPU_COUNT 4
#define GPU_MEMORY_BYTES (80ULL << 30)
#define PCI_VENDOR 0x10de
#define PCI_DEVICE 0x20b5

struct gpu {
    /* The driver's id, which is derived from the PCI address. */
    NvU32 id;
    NvU8 pci_bus;
    /* The number in the name of the device file. */
    NvU32 minor;
    NvU8 uuid[16];
};

struct process {
    pid_t pid;
    NvU64 bytes;
};

/* gpus.c */
extern const struct gpu gpus[GPU_COUNT];
const struct gpu *gpu_with_id(NvU32 id);
struct process process_on(const struct gpu *gpu);
void wait_until_started(void);
NvBool has_fault(const char *name);
const char *kernel_version(void);

/* objects.c */
NvU32 create_object(NvHandle client, NvHandle parent, NvHandle *handle, NvU32 class, void *options);
void free_object(NvHandle client, NvHandle handle);
const struct gpu *gpu_of_object(NvHandle client, NvHandle handle);

/* ioctls.c: these functions return what `ioctl` returns. */
int nvidia_ioctl(unsigned long request, void *argument);
int uvm_ioctl(unsigned long request, void *argument);

/* control_system.c and control_gpu.c: these functions return a status, such as NV_OK. */
NvU32 control_system(NvU32 command, void *parameters);
NvU32 control_gpu(const struct gpu *gpu, NvU32 command, void *parameters);
