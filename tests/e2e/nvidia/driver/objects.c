/* The objects that a process has created in the driver. A client is the root of a tree, and each
 * object below a device belongs to that device's GPU. */

#include <pthread.h>

#include "driver.h"

#include <class/cl0080.h>
#include <nvstatus.h>

#define OBJECTS_MAX 1024

/* Only objects that belong to a GPU are stored. An entry without a GPU is unused. */
static struct object {
    NvHandle client;
    NvHandle handle;
    const struct gpu *gpu;
} objects[OBJECTS_MAX];

static NvHandle next_handle = 0xc1d00001;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

const struct gpu *gpu_of_object(NvHandle client, NvHandle handle)
{
    const struct gpu *gpu = NULL;
    pthread_mutex_lock(&lock);
    for (struct object *it = objects; it < objects + OBJECTS_MAX && !gpu; it++) {
        if (it->client == client && it->handle == handle)
            gpu = it->gpu;
    }
    pthread_mutex_unlock(&lock);
    return gpu;
}

static NvU32 store(struct object object)
{
    for (struct object *it = objects; it < objects + OBJECTS_MAX; it++) {
        if (!it->gpu) {
            *it = object;
            return NV_OK;
        }
    }
    return NV_ERR_NO_MEMORY;
}

/* A `handle` of 0 asks the driver to choose one. */
NvU32 create_object(NvHandle client, NvHandle parent, NvHandle *handle, NvU32 class, void *options)
{
    const struct gpu *gpu = gpu_of_object(client, parent);
    if (class == NV01_DEVICE_0) {
        const NV0080_ALLOC_PARAMETERS *device = options;
        if (device->deviceId >= GPU_COUNT)
            return NV_ERR_INVALID_ARGUMENT;
        gpu = &gpus[device->deviceId];
    }

    pthread_mutex_lock(&lock);
    if (*handle == 0)
        *handle = next_handle++;
    NvU32 status = gpu ? store((struct object){client, *handle, gpu}) : NV_OK;
    pthread_mutex_unlock(&lock);
    return status;
}

/* All objects of a client are freed with that client. */
void free_object(NvHandle client, NvHandle handle)
{
    pthread_mutex_lock(&lock);
    for (struct object *it = objects; it < objects + OBJECTS_MAX; it++) {
        if (it->client == client && (it->handle == handle || handle == client))
            *it = (struct object){0};
    }
    pthread_mutex_unlock(&lock);
}
