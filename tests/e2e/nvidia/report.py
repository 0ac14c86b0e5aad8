"""Prints the UUIDs of the GPUs that nvidia-smi, NVML and CUDA show to this process, as JSON.

Each list is in the order of the GPUs' numbers. If CUDA does not start, its entry is the error code.
"""

import ctypes
import json
import subprocess
import uuid
from ctypes import byref


def succeed(code):
    assert code == 0, f"the library returns {code}"


def of_nvidia_smi():
    query = ["nvidia-smi", "--query-gpu=index,uuid", "--format=csv,noheader"]
    rows = [line.split(", ") for line in subprocess.check_output(query, text=True).splitlines()]
    assert [int(index) for index, _ in rows] == list(range(len(rows))), rows
    return [name for _, name in rows]


def of_nvml():
    nvml = ctypes.CDLL("libnvidia-ml.so.1")
    count = ctypes.c_uint()
    succeed(nvml.nvmlInit_v2())
    succeed(nvml.nvmlDeviceGetCount_v2(byref(count)))

    names = []
    for index in range(count.value):
        device, name = ctypes.c_void_p(), ctypes.create_string_buffer(96)
        succeed(nvml.nvmlDeviceGetHandleByIndex_v2(index, byref(device)))
        succeed(nvml.nvmlDeviceGetUUID(device, name, len(name)))
        names.append(name.value.decode())
    return names


def of_cuda():
    cuda = ctypes.CDLL("libcuda.so.1")
    if error := cuda.cuInit(0):
        return error
    count = ctypes.c_int()
    succeed(cuda.cuDeviceGetCount(byref(count)))

    names = []
    for ordinal in range(count.value):
        device, name = ctypes.c_int(), ctypes.create_string_buffer(16)
        succeed(cuda.cuDeviceGet(byref(device), ordinal))
        succeed(cuda.cuDeviceGetUuid(name, device))
        names.append(f"GPU-{uuid.UUID(bytes=name.raw)}")
    return names


print(json.dumps({"nvidia-smi": of_nvidia_smi(), "NVML": of_nvml(), "CUDA": of_cuda()}))
