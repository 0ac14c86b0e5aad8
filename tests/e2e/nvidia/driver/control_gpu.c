/* Answers the control commands for one GPU, as an A100 would. A command that is not listed here
 * succeeds, and its parameters stay unchanged. */

#include <stdio.h>
#include <string.h>

#include "driver.h"

#include <class/cl0080.h>
#include <class/cl2080.h>
#include <class/cl90f1.h>
#include <class/clc461.h>
#include <class/clc56f.h>
#include <class/clc6b5.h>
#include <class/clc6c0.h>
#include <ctrl/ctrl0080.h>
#include <ctrl/ctrl2080.h>
#include <nvmisc.h>
#include <nvstatus.h>

#define NAME "NVIDIA A100 80GB PCIe"

/* The kinds of objects that the GPU offers. CUDA skips a GPU that lacks one that it needs. */
static const NvU32 classes[] = {
    NV01_DEVICE_0,     NV20_SUBDEVICE_0,  AMPERE_CHANNEL_GPFIFO_A, AMPERE_COMPUTE_A,
    AMPERE_DMA_COPY_A, TURING_USERMODE_A, FERMI_VASPACE_A,
};

static void write_uuid(const struct gpu *gpu, NV2080_CTRL_GPU_GET_GID_INFO_PARAMS *answer)
{
    if (FLD_TEST_DRF(2080_GPU_CMD, _GPU_GET_GID_FLAGS, _FORMAT, _BINARY, answer->flags)) {
        memcpy(answer->data, gpu->uuid, sizeof gpu->uuid);
        answer->length = sizeof gpu->uuid;
        return;
    }

    char *end = stpcpy((char *)answer->data, "GPU");
    for (size_t i = 0; i < sizeof gpu->uuid; i++) {
        NvBool starts_group = i == 0 || i == 4 || i == 6 || i == 8 || i == 10;
        end += sprintf(end, "%s%02x", starts_group ? "-" : "", gpu->uuid[i]);
    }
    answer->length = strlen((char *)answer->data) + 1;
}

/* Sizes are in KiB. */
static void describe_memory(const struct gpu *gpu, NV2080_CTRL_FB_INFO *list, NvU32 count)
{
    for (NV2080_CTRL_FB_INFO *it = list; it < list + count; it++) {
        switch (it->index) {
        case NV2080_CTRL_FB_INFO_INDEX_RAM_SIZE:
        case NV2080_CTRL_FB_INFO_INDEX_TOTAL_RAM_SIZE:
        case NV2080_CTRL_FB_INFO_INDEX_USABLE_RAM_SIZE:
        case NV2080_CTRL_FB_INFO_INDEX_HEAP_SIZE:
            it->data = GPU_MEMORY_BYTES >> 10;
            break;
        case NV2080_CTRL_FB_INFO_INDEX_HEAP_FREE:
            it->data = (GPU_MEMORY_BYTES - process_on(gpu).bytes) >> 10;
            break;
        default:
            it->data = 0;
        }
    }
}

/* The GPU has one processing unit of each kind. CUDA skips a GPU that has none. */
static void describe_units(NV2080_CTRL_GR_INFO *list, NvU32 count)
{
    for (NV2080_CTRL_GR_INFO *it = list; it < list + count; it++) {
        NvBool is_version = it->index == NV2080_CTRL_GR_INFO_INDEX_SM_VERSION;
        it->data = is_version ? NV2080_CTRL_GR_INFO_SM_VERSION_8_02 : 1;
    }
}

NvU32 control_gpu(const struct gpu *gpu, NvU32 command, void *parameters)
{
    switch (command) {
    case NV0080_CTRL_CMD_GPU_GET_NUM_SUBDEVICES: {
        NV0080_CTRL_GPU_GET_NUM_SUBDEVICES_PARAMS *answer = parameters;
        answer->numSubDevices = 1;
        break;
    }
    case NV0080_CTRL_CMD_GPU_GET_CLASSLIST: {
        NV0080_CTRL_GPU_GET_CLASSLIST_PARAMS *answer = parameters;
        answer->numClasses = sizeof classes / sizeof *classes;
        if (answer->classList)
            memcpy(answer->classList, classes, sizeof classes);
        break;
    }
    case NV0080_CTRL_CMD_GPU_GET_CLASSLIST_V2: {
        NV0080_CTRL_GPU_GET_CLASSLIST_V2_PARAMS *answer = parameters;
        answer->numClasses = sizeof classes / sizeof *classes;
        memcpy(answer->classList, classes, sizeof classes);
        break;
    }
    case NV2080_CTRL_CMD_GPU_GET_ID: {
        NV2080_CTRL_GPU_GET_ID_PARAMS *answer = parameters;
        answer->gpuId = gpu->id;
        break;
    }
    case NV2080_CTRL_CMD_GPU_GET_NAME_STRING: {
        NV2080_CTRL_GPU_GET_NAME_STRING_PARAMS *answer = parameters;
        strcpy((char *)answer->gpuNameString.ascii, NAME);
        break;
    }
    case NV2080_CTRL_CMD_GPU_GET_GID_INFO:
        write_uuid(gpu, parameters);
        break;
    case NV2080_CTRL_CMD_MC_GET_ARCH_INFO: {
        NV2080_CTRL_MC_GET_ARCH_INFO_PARAMS *answer = parameters;
        answer->architecture = NV2080_CTRL_MC_ARCH_INFO_ARCHITECTURE_GA100;
        answer->implementation = NV2080_CTRL_MC_ARCH_INFO_IMPLEMENTATION_GA100;
        break;
    }
    case NV2080_CTRL_CMD_BUS_GET_PCI_INFO: {
        NV2080_CTRL_BUS_GET_PCI_INFO_PARAMS *answer = parameters;
        answer->pciDeviceId = PCI_DEVICE << 16 | PCI_VENDOR;
        break;
    }
    case NV2080_CTRL_CMD_FB_GET_INFO: {
        NV2080_CTRL_FB_GET_INFO_PARAMS *answer = parameters;
        describe_memory(gpu, answer->fbInfoList, answer->fbInfoListSize);
        break;
    }
    case NV2080_CTRL_CMD_FB_GET_INFO_V2: {
        NV2080_CTRL_FB_GET_INFO_V2_PARAMS *answer = parameters;
        describe_memory(gpu, answer->fbInfoList, answer->fbInfoListSize);
        break;
    }
    case NV2080_CTRL_CMD_GR_GET_INFO: {
        NV2080_CTRL_GR_GET_INFO_PARAMS *answer = parameters;
        describe_units(answer->grInfoList, answer->grInfoListSize);
        break;
    }
    case NV2080_CTRL_CMD_GPU_GET_ENGINES_V2: {
        NV2080_CTRL_GPU_GET_ENGINES_V2_PARAMS *answer = parameters;
        answer->engineCount = 2;
        answer->engineList[0] = NV2080_ENGINE_TYPE_GRAPHICS;
        answer->engineList[1] = NV2080_ENGINE_TYPE_COPY0;
        break;
    }
    case NV2080_CTRL_CMD_GR_GET_GPC_MASK: {
        NV2080_CTRL_GR_GET_GPC_MASK_PARAMS *answer = parameters;
        answer->gpcMask = 1;
        break;
    }
    case NV2080_CTRL_CMD_GR_GET_TPC_MASK: {
        NV2080_CTRL_GR_GET_TPC_MASK_PARAMS *answer = parameters;
        answer->tpcMask = 1;
        break;
    }
    case NV2080_CTRL_CMD_GR_GET_GLOBAL_SM_ORDER: {
        NV2080_CTRL_GR_GET_GLOBAL_SM_ORDER_PARAMS *answer = parameters;
        answer->numSm = 1;
        answer->numTpc = 1;
        break;
    }
    case NV2080_CTRL_CMD_GPU_GET_PIDS: {
        NV2080_CTRL_GPU_GET_PIDS_PARAMS *answer = parameters;
        /* NVML asks for the processes of each class, to tell those that compute from others. */
        answer->pidTbl[0] = process_on(gpu).pid;
        answer->pidTblCount = answer->id == AMPERE_COMPUTE_A && answer->pidTbl[0] != 0;
        break;
    }
    case NV2080_CTRL_CMD_GPU_GET_PID_INFO: {
        NV2080_CTRL_GPU_GET_PID_INFO_PARAMS *answer = parameters;
        answer->pidInfoList[0].result = NV_OK;
        answer->pidInfoList[0].data.vidMemUsage.memPrivate = process_on(gpu).bytes;
        break;
    }
    }
    return NV_OK;
}
