"""Turns this machine into a server with four GPUs, in a mount namespace that ends with the test."""

import contextlib
import ctypes
import fcntl
import os
import shutil
import stat
import subprocess
from pathlib import Path

CLONE_NEWNS = 0x20000
GPU_COUNT = 4

# The ordinary account, which exists only in the namespace.
ACCOUNT = "gpuvine-nvidia"
ACCOUNT_ID = 47611

PROGRAM = Path("/usr/local/bin/gpuvine")
REPORT = "/usr/local/bin/report.py"

# The same folder as in driver/driver.h.
STATE = Path("/etc/stand-in")

NVIDIA_MAJOR = 195
# Linux reserves this number for experiments, so no real driver has it.
UVM_MAJOR = 120

DEVICES = {
    "null": (1, 3),
    "zero": (1, 5),
    "full": (1, 7),
    "random": (1, 8),
    "urandom": (1, 9),
    "tty": (5, 0),
    "ptmx": (5, 2),
    "nvidiactl": (NVIDIA_MAJOR, 255),
    "nvidia-modeset": (NVIDIA_MAJOR, 254),
    "nvidia-uvm": (UVM_MAJOR, 0),
    "nvidia-uvm-tools": (UVM_MAJOR, 1),
    **{f"nvidia{minor}": (NVIDIA_MAJOR, minor) for minor in range(GPU_COUNT)},
}

# What NVIDIA's libraries read to find out whether the kernel modules are loaded.
KERNEL_FILES = {
    "proc/devices": f"Character devices:\n{NVIDIA_MAJOR} nvidia\n{UVM_MAJOR} nvidia-uvm\n",
    "proc/modules": "nvidia_uvm 1 0\nnvidia 1 0\n",
    "proc/driver/nvidia/params": (
        f"ModifyDeviceFiles: 1\nDeviceFileUID: 0\nDeviceFileGID: 0\nDeviceFileMode: {0o666}\n"
    ),
    "sys/module/nvidia/initstate": "live\n",
    "sys/module/nvidia_uvm/initstate": "live\n",
}


def mount(*arguments):
    subprocess.run(["mount", "--no-mtab", *arguments], check=True)


def mount_empty(folder, mode="755"):
    mount("-t", "tmpfs", "-o", f"mode={mode}", "tests", folder)


@contextlib.contextmanager
def mount_namespace():
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/self/ns/mnt") as outer, contextlib.chdir("/"):
        assert libc.unshare(CLONE_NEWNS) == 0, os.strerror(ctypes.get_errno())
        try:
            mount("--make-rprivate", "/")
            yield
        finally:
            assert libc.setns(outer.fileno(), CLONE_NEWNS) == 0, os.strerror(ctypes.get_errno())


def make_changes_private():
    """Later changes to /etc, /usr/local and /run are kept in memory."""
    mount_empty("/run")
    for folder in ("/etc", "/usr/local"):
        upper, work = (Path("/run/overlays", kind, folder[1:]) for kind in ("upper", "work"))
        upper.mkdir(parents=True)
        work.mkdir(parents=True)
        layers = f"lowerdir={folder},upperdir={upper},workdir={work}"
        mount("-t", "overlay", "-o", layers, "tests", folder)

    # ldconfig writes here.
    mount_empty("/var/cache/ldconfig")


def make_devices():
    mount_empty("/dev")
    for name, numbers in DEVICES.items():
        os.mknod(f"/dev/{name}", stat.S_IFCHR, os.makedev(*numbers))
        os.chmod(f"/dev/{name}", 0o666)

    os.symlink("/proc/self/fd", "/dev/fd")
    os.mkdir("/dev/pts")
    os.mkdir("/dev/shm")
    mount("-t", "devpts", "tests", "/dev/pts")
    mount_empty("/dev/shm", "1777")


def install_programs(program):
    """The originals may be in folders that other accounts cannot enter."""
    shutil.copy(Path(__file__).with_name("report.py"), REPORT)
    PROGRAM.unlink(missing_ok=True)
    PROGRAM.touch()
    mount("--bind", "-o", "ro", program, PROGRAM)


def add_account():
    with open("/etc/passwd", "a") as users, open("/etc/group", "a") as groups:
        print(f"{ACCOUNT}:x:{ACCOUNT_ID}:{ACCOUNT_ID}::/nonexistent:/bin/sh", file=users)
        print(f"{ACCOUNT}:x:{ACCOUNT_ID}:", file=groups)


def install_driver(driver):
    for folder in ("bin", "lib"):
        subprocess.run(["cp", "-RP", driver.packages / folder, "/usr/local"], check=True)
    subprocess.run(["ldconfig", "-X"], check=True)

    for name, text in KERNEL_FILES.items():
        (STATE / name).parent.mkdir(parents=True, exist_ok=True)
        (STATE / name).write_text(text)

    # Unlike LD_PRELOAD, this file also reaches the probe and jobs, which get new variables.
    library = shutil.copy(driver.kernel, STATE)
    Path("/etc/ld.so.preload").write_text(f"{library}\n")


class Machine:
    """Controls the stand-in for the kernel driver. See driver/gpus.c."""

    def __init__(self, driver):
        self.driver = driver

    @classmethod
    @contextlib.contextmanager
    def temporary(cls, driver):
        program = Path(os.environ["GPUVINE_BIN"]).resolve()
        with mount_namespace():
            make_changes_private()
            make_devices()
            install_programs(program)
            add_account()
            install_driver(driver)
            yield cls(driver)

    @contextlib.contextmanager
    def fault(self, name):
        (STATE / name).touch()
        yield
        (STATE / name).unlink()

    @contextlib.contextmanager
    def starting_gpus(self):
        """Until the block ends, each process waits that opens the device file of a GPU."""
        with (STATE / "gate").open("w") as gate:
            fcntl.flock(gate, fcntl.LOCK_EX)
            yield

    def allocate(self, index, pid, size):
        """Gives a process `size` bytes of a GPU, until that process ends."""
        new = STATE / "new"
        new.write_text(f"{pid} {size}\n")
        new.rename(STATE / f"process-{index}")

    def imitate_contexts(self):
        """See contexts.c."""
        library = Path("/usr/local/lib/libcuda.so.1")
        library.unlink()
        shutil.copy(self.driver.contexts, library)
