/* A libcuda.so.1 for the test of `gpuvine doctor --gpus`, whose jobs fill GPU memory and read it.
 *
 * The real library needs a GPU that executes commands for that. This library has only the five
 * functions involved, and uses main memory. It depends on the real library, so programs find all
 * other functions there. */

#include <stdint.h>
#include <stdlib.h>
#include <string.h>

enum { SUCCESS = 0, OUT_OF_MEMORY = 2 };

int cuDevicePrimaryCtxRetain(void **context, int device)
{
    static char only_context;
    (void)device;
    *context = &only_context;
    return SUCCESS;
}

int cuCtxSetCurrent(void *context)
{
    (void)context;
    return SUCCESS;
}

int cuMemAlloc_v2(uintptr_t *memory, size_t bytes)
{
    *memory = (uintptr_t)malloc(bytes);
    return *memory ? SUCCESS : OUT_OF_MEMORY;
}

int cuMemsetD8_v2(uintptr_t memory, unsigned char value, size_t bytes)
{
    memset((void *)memory, value, bytes);
    return SUCCESS;
}

int cuMemcpyDtoH_v2(void *target, uintptr_t memory, size_t bytes)
{
    memcpy(target, (void *)memory, bytes);
    return SUCCESS;
}
