/* Answers the `ioctl` calls on the driver's device files. A call that is not listed here succeeds,
 * and its argument stays unchanged. */

#include <errno.h>
#include <string.h>
#include <sys/ioctl.h>

#include "driver.h"

#include <nv-ioctl.h>
#include <nv_escape.h>
#include <nvos.h>

static void list_cards(nv_ioctl_card_info_t *cards, size_t bytes)
{
    memset(cards, 0, bytes);
    for (int index = 0; index < GPU_COUNT; index++) {
        const struct gpu *gpu = &gpus[index];
        cards[index] = (nv_ioctl_card_info_t){
            .valid = NV_TRUE,
            .pci_info = {.bus = gpu->pci_bus, .vendor_id = PCI_VENDOR, .device_id = PCI_DEVICE},
            .gpu_id = gpu->id,
            .minor_number = gpu->minor,
        };
    }
}

/* A library sends its own version, and gets that of the kernel. */
static int check_version(nv_ioctl_rm_api_version_t *version)
{
    NvBool differs = strcmp(version->versionString, kernel_version()) != 0;
    version->reply = NV_RM_API_VERSION_REPLY_RECOGNIZED;
    strcpy(version->versionString, kernel_version());

    if (differs && version->cmd != NV_RM_API_VERSION_CMD_QUERY) {
        errno = EINVAL;
        return -1;
    }
    return 0;
}

/* The call has a short and a long structure. They begin with the same fields. */
static void allocate(void *argument, size_t bytes)
{
    NVOS21_PARAMETERS *call = argument;
    NvU32 status = create_object(call->hRoot, call->hObjectParent, &call->hObjectNew, call->hClass,
                                 call->pAllocParms);
    if (bytes == sizeof(NVOS64_PARAMETERS))
        ((NVOS64_PARAMETERS *)argument)->status = status;
    else
        call->status = status;
}

static void control(NVOS54_PARAMETERS *call)
{
    const struct gpu *gpu = gpu_of_object(call->hClient, call->hObject);
    if (gpu)
        call->status = control_gpu(gpu, call->cmd, call->params);
    else
        call->status = control_system(call->cmd, call->params);
}

int nvidia_ioctl(unsigned long request, void *argument)
{
    switch (_IOC_NR(request)) {
    case NV_ESC_CHECK_VERSION_STR:
        return check_version(argument);
    case NV_ESC_CARD_INFO:
        list_cards(argument, _IOC_SIZE(request));
        break;
    case NV_ESC_RM_ALLOC:
        allocate(argument, _IOC_SIZE(request));
        break;
    case NV_ESC_RM_FREE: {
        NVOS00_PARAMETERS *call = argument;
        free_object(call->hRoot, call->hObjectOld);
        call->status = NV_OK;
        break;
    }
    case NV_ESC_RM_CONTROL:
        control(argument);
        break;
    }
    return 0;
}

/* Only CUDA needs the module nvidia-uvm. It often fails after a suspend, while NVML still works. */
int uvm_ioctl(unsigned long request, void *argument)
{
    (void)request;
    (void)argument;
    if (has_fault("broken-uvm")) {
        errno = EIO;
        return -1;
    }
    return 0;
}
