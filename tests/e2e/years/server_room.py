"""The machines of a lab: servers with small disks and little memory, and laptops."""

import contextlib
import os
import subprocess
from pathlib import Path

import psutil
from aging import AgingMesh
from mesh import LAPTOP, until

GPUS = 2
SERVER = ("--gpus", f"sim:{GPUS}xA100-80G")
# Bytes beside the copy of the program that a daemon keeps for its tasks.
DISK = 128 << 20
MEMORY = 700 << 20


def memory_groups():
    """This process's control group of version 1. With version 2, tasks would leave it."""
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, own = line.split(":", 2)
        folder = Path(f"/sys/fs/cgroup/memory{own}")
        if controllers == "memory" and os.access(folder, os.W_OK):
            return folder
    return None


class ServerRoom(AgingMesh):
    def __init__(self, root):
        super().__init__(root)
        self.groups = memory_groups()
        self.servers = {}
        self.add("admin", *LAPTOP, user="admin")

    def limited(self, server):
        """The words before a command that give it the memory of a server."""
        if not self.groups:
            return ()
        group = self.groups / f"{self.root.name}-{server}"
        group.mkdir(exist_ok=True)
        (group / "memory.limit_in_bytes").write_text(str(MEMORY))
        (group / "memory.swappiness").write_text("0")
        return ("sh", "-c", f'echo $$ >{group}/cgroup.procs && exec "$@"', "sh")

    def install(self, server):
        """Gives a server an empty disk, and lets it join."""
        disk = self.root / server
        if disk.exists():
            subprocess.run(["umount", "--lazy", disk], check=True)
        self.mount(disk, DISK + self.program.stat().st_size, "700")
        self.add(server, *SERVER, user=None, before=self.limited(server))
        self.servers[server] = self.json(server, "status")["node"]

    def boot(self, name):
        if name in self.servers:
            self.up(name, *SERVER, before=self.limited(name))
        else:
            self.up(name, *LAPTOP)

    def shut_down(self, server):
        """As systemd does: it stops the service, and then sends SIGTERM to all that is left."""
        machine = psutil.Process(self.daemons[server].popen.pid)
        daemon = self.daemon(server)
        daemon.terminate()
        until(f"{server} has stopped", lambda: not daemon.is_running(), 60)
        left = machine.children(recursive=True)
        for send in (psutil.Process.suspend, psutil.Process.terminate, psutil.Process.resume):
            for process in left:
                with contextlib.suppress(psutil.NoSuchProcess):
                    send(process)
        psutil.wait_procs(left, timeout=3)
        self.daemons[server].kill()

    def switch_off(self, name):
        self.daemons[name].kill()
        self.kill_background(name)

    def stop(self):
        super().stop()
        for server in self.servers:
            subprocess.run(["umount", "--lazy", self.root / server], check=False)
        for group in self.groups.glob(f"{self.root.name}-*") if self.groups else []:
            for folder, _, _ in os.walk(group, topdown=False):
                with contextlib.suppress(OSError):
                    os.rmdir(folder)
