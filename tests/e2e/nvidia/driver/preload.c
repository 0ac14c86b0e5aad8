/* Replaces the functions of the C library through which NVIDIA's libraries reach the kernel. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "driver.h"

#define EXPORTED __attribute__((visibility("default")))

/* The C library's own version of a function. */
#define REAL(function) ((typeof(&function))dlsym(RTLD_NEXT, #function))

#define DEVICES "/dev/nvidia"

/* The libraries map parts of a device file, for example to read sensors. They find only zeros. */
#define MAPPED_BYTES (1 << 20)

static NvBool starts_with(const char *text, const char *prefix)
{
    return strncmp(text, prefix, strlen(prefix)) == 0;
}

/* The files that the driver adds to /proc and /sys are in STATE. Mounts cannot put them in place,
 * because each job gets a new /proc. */
static const char *redirect(const char *path, char buffer[PATH_MAX])
{
    const char *prefixes[] = {
        "/proc/driver/nvidia", "/proc/modules", "/proc/devices", "/sys/module/nvidia",
    };
    for (size_t i = 0; i < sizeof prefixes / sizeof *prefixes; i++) {
        if (starts_with(path, prefixes[i])) {
            snprintf(buffer, PATH_MAX, STATE "%s", path);
            return buffer;
        }
    }
    return path;
}

/* The kernel tries to open a device file first, so its permissions and mounts decide which GPUs a
 * process gets. Only the error "this device has no driver" is replaced, with a file in memory. */
static int open_file(const char *path, int flags, mode_t mode)
{
    char buffer[PATH_MAX];
    int file = REAL(open)(redirect(path, buffer), flags, mode);
    if (file >= 0 || errno != ENXIO || !starts_with(path, DEVICES))
        return file;

    unsigned minor;
    if (sscanf(path, DEVICES "%u", &minor) == 1)
        wait_until_started();

    file = memfd_create(path, flags & O_CLOEXEC ? MFD_CLOEXEC : 0);
    if (file >= 0 && ftruncate(file, MAPPED_BYTES) != 0) {
        close(file);
        return -1;
    }
    return file;
}

EXPORTED int open(const char *path, int flags, ...)
{
    va_list arguments;
    va_start(arguments, flags);
    NvBool has_mode = flags & O_CREAT || (flags & O_TMPFILE) == O_TMPFILE;
    mode_t mode = has_mode ? va_arg(arguments, mode_t) : 0;
    va_end(arguments);
    return open_file(path, flags, mode);
}

EXPORTED int open64(const char *path, int flags, ...) __attribute__((alias("open")));

EXPORTED FILE *fopen(const char *path, const char *mode)
{
    char buffer[PATH_MAX];
    return REAL(fopen)(redirect(path, buffer), mode);
}

EXPORTED int access(const char *path, int mode)
{
    char buffer[PATH_MAX];
    return REAL(access)(redirect(path, buffer), mode);
}

/* NVIDIA's libraries are built for an old C library, in which `stat` has this name. */
EXPORTED int __xstat(int version, const char *path, struct stat *status)
{
    (void)version;
    char buffer[PATH_MAX];
    return stat(redirect(path, buffer), status);
}

EXPORTED int __xstat64(int version, const char *path, struct stat *status)
    __attribute__((alias("__xstat")));

/* A file in memory has the name of its device file, also after `dup` or `fork`. */
static NvBool is_device(int file, const char *prefix)
{
    char link[32];
    char target[64] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    return readlink(link, target, sizeof target - 1) > 0 && starts_with(target, prefix);
}

EXPORTED int ioctl(int file, unsigned long request, ...)
{
    va_list arguments;
    va_start(arguments, request);
    void *argument = va_arg(arguments, void *);
    va_end(arguments);

    if (is_device(file, "/memfd:" DEVICES "-uvm"))
        return uvm_ioctl(request, argument);
    if (is_device(file, "/memfd:" DEVICES))
        return nvidia_ioctl(request, argument);
    return REAL(ioctl)(file, request, argument);
}
