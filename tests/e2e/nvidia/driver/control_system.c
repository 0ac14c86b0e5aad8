/* Answers the control commands that are not sent to one GPU. A command that is not listed here
 * succeeds, and its parameters stay unchanged. */

#include <string.h>

#include "driver.h"

#include <ctrl/ctrl0000/ctrl0000client.h>
#include <ctrl/ctrl0000/ctrl0000gpu.h>
#include <ctrl/ctrl0000/ctrl0000system.h>
#include <nvstatus.h>

/* Lists all GPUs. It is up to NVIDIA's libraries to skip those that they cannot open. */
static void list_ids(NvU32 *ids, int capacity, int count)
{
    for (int index = 0; index < capacity; index++)
        ids[index] = index < count ? gpus[index].id : NV0000_CTRL_GPU_INVALID_ID;
}

/* The two versions of the command have different structures with the same names of fields. */
#define DESCRIBE_ID(type, parameters)                     \
    do {                                                  \
        type *info = parameters;                          \
        const struct gpu *gpu = gpu_with_id(info->gpuId); \
        if (!gpu)                                         \
            return NV_ERR_INVALID_ARGUMENT;               \
        info->deviceInstance = gpu - gpus;                \
        info->gpuInstance = gpu - gpus;                   \
        info->subDeviceInstance = 0;                      \
        info->boardId = gpu->id;                          \
        info->numaId = -1;                                \
    } while (0)

NvU32 control_system(NvU32 command, void *parameters)
{
    switch (command) {
    case NV0000_CTRL_CMD_SYSTEM_GET_BUILD_VERSION_V2: {
        NV0000_CTRL_SYSTEM_GET_BUILD_VERSION_V2_PARAMS *version = parameters;
        strcpy(version->driverVersionBuffer, kernel_version());
        break;
    }
    case NV0000_CTRL_CMD_SYSTEM_GET_BUILD_VERSION: {
        NV0000_CTRL_SYSTEM_GET_BUILD_VERSION_PARAMS *version = parameters;
        if (version->pDriverVersionBuffer)
            strcpy(version->pDriverVersionBuffer, kernel_version());
        version->sizeOfStrings = strlen(kernel_version()) + 1;
        break;
    }
    case NV0000_CTRL_CMD_CLIENT_GET_ADDR_SPACE_TYPE: {
        /* The only object that `cuInit` maps is a page of the GPU's registers. */
        NV0000_CTRL_CLIENT_GET_ADDR_SPACE_TYPE_PARAMS *object = parameters;
        object->addrSpaceType = NV0000_CTRL_CMD_CLIENT_GET_ADDR_SPACE_TYPE_REGMEM;
        break;
    }
    case NV0000_CTRL_CMD_GPU_GET_PROBED_IDS: {
        NV0000_CTRL_GPU_GET_PROBED_IDS_PARAMS *list = parameters;
        list_ids(list->gpuIds, NV0000_CTRL_GPU_MAX_PROBED_GPUS, GPU_COUNT);
        list_ids(list->excludedGpuIds, NV0000_CTRL_GPU_MAX_PROBED_GPUS, 0);
        break;
    }
    case NV0000_CTRL_CMD_GPU_GET_ATTACHED_IDS: {
        NV0000_CTRL_GPU_GET_ATTACHED_IDS_PARAMS *list = parameters;
        list_ids(list->gpuIds, NV0000_CTRL_GPU_MAX_ATTACHED_GPUS, GPU_COUNT);
        break;
    }
    case NV0000_CTRL_CMD_GPU_GET_ID_INFO:
        DESCRIBE_ID(NV0000_CTRL_GPU_GET_ID_INFO_PARAMS, parameters);
        break;
    case NV0000_CTRL_CMD_GPU_GET_ID_INFO_V2:
        DESCRIBE_ID(NV0000_CTRL_GPU_GET_ID_INFO_V2_PARAMS, parameters);
        break;
    case NV0000_CTRL_CMD_GPU_GET_PCI_INFO: {
        NV0000_CTRL_GPU_GET_PCI_INFO_PARAMS *address = parameters;
        const struct gpu *gpu = gpu_with_id(address->gpuId);
        if (!gpu)
            return NV_ERR_INVALID_ARGUMENT;
        address->domain = 0;
        address->bus = gpu->pci_bus;
        address->slot = 0;
        break;
    }
    }
    return NV_OK;
}
