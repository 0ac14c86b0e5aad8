"""Servers with small disks, and laptops that each have their own home folder."""

import contextlib
import http.client
import json
import os
import signal
import socket
import subprocess
import time
import uuid

import psutil
from aging import DAYS_BEHIND, AgingMesh
from mesh import LAPTOP
from plan import SERVERS, USERS, user_of

DISK = 20 << 20
FIRST_PORT = 2000
MACHINES = [*SERVERS, *(user + number for user in USERS for number in "12")]
# The firewall tells the machines apart by the groups of their processes.
GROUPS = {machine: group for group, machine in enumerate(MACHINES, 61000)}
# The GPUs of each server.
GPUS, CROWDED_GPUS = 8, 2
# Seconds for anything that must happen.
PATIENCE = 60


def soon(find, patience=PATIENCE, pause=0.01):
    """Returns the first true value of `find`, or its last value when the time is over."""
    deadline = time.monotonic() + patience
    longest = 6 * pause
    while not (found := find()) and time.monotonic() < deadline:
        time.sleep(pause)
        pause = min(longest, pause * 1.3)
    return found


def ports_of_tasks():
    for connection in psutil.net_connections("tcp"):
        with contextlib.suppress(psutil.Error):
            if connection.status == "LISTEN" and psutil.Process(connection.pid).uids().real != 0:
                yield connection.laddr.port


class Machines(AgingMesh):
    """All machines of a user have the project at the same path, in mount namespaces of their own."""

    def __init__(self, root, servers, days, roles, is_crowded, disk):
        """The clock of the mesh is right once so many days have been skipped."""
        super().__init__(root)
        self.skip(max(0, DAYS_BEHIND - days))
        (root / "bin/sbatch").symlink_to(self.program)
        self.namespaces = {}
        self.closed = set()
        self.roles = roles
        self.options = {}
        # A laptop that was off finds a restarted server at its old address. The mesh has a network
        # namespace of its own, so these ports are free.
        self.ports = {server: port for port, server in enumerate(servers, FIRST_PORT)}
        for server in servers:
            self.mount(root / server, disk, "700")
            # The daemon keeps a copy of the program here, which would be most of the disk.
            self.mount(root / server / "bin", 2 * self.program.stat().st_size, "755")
            if is_crowded:
                (root / server / "config.toml").write_text('least_run_time = "1s"\n')
            gpus = ("--gpus", f"sim:{CROWDED_GPUS if is_crowded else GPUS}xA100-80G")
            self.join(server, gpus, "ops" if server == SERVERS[0] else None)

    def home(self, machine):
        """The home folder of a laptop, as the generator sees it."""
        return self.root / "disks" / machine

    def project(self, machine):
        return self.home(machine) / "project"

    def inside(self, machine, project="project"):
        """The words before a command that run it on a server, or in a project of a laptop."""
        in_group = ["setpriv", f"--regid={GROUPS[machine]}", "--clear-groups"]
        if machine in SERVERS:
            return in_group
        home = self.root / "home" / user_of(machine)
        if machine not in self.namespaces:
            home.mkdir(exist_ok=True)
            script = 'mount --bind "$1" "$2" && echo mounted && exec cat'
            holder = self.start(
                ["unshare", "--mount", "sh", "-c", script, "sh", self.home(machine), home]
            )
            assert soon(lambda: holder.stdout), holder
            self.namespaces[machine] = f"/proc/{holder.popen.pid}/ns/mnt"
        variables = [f"HOME={home}", f"GPUVINE_DIR={self.root / machine}", "GPUVINE_IN_PLACE=0"]
        enter = ["nsenter", f"--mount={self.namespaces[machine]}"]
        return [*enter, *in_group, "env", f"--chdir={home}/{project}", *variables]

    def separate(self, machine):
        """Hides the only laptop's home folder from the servers, and gives it a /tmp of its own.

        The generator sees that /tmp as `tmp` in the home folder.
        """
        # Only the laptop's namespace keeps this disk, which has the mount point of its home folder.
        self.mount(self.root / "home", DISK, "755")
        self.inside(machine)
        subprocess.run(["umount", self.root / "home"], check=True)

        folder = self.home(machine) / "tmp"
        folder.mkdir()
        enter = ["nsenter", f"--mount={self.namespaces[machine]}"]
        subprocess.run([*enter, "mount", "--bind", folder, "/tmp"], check=True)

    def cut_off(self, machine, seconds):
        """A server still reaches the ports of tasks, which do not run as root."""
        rule = "type filter hook output priority 0;"
        if machine in SERVERS:
            rule += "".join(f" tcp dport {port} accept;" for port in ports_of_tasks())
        rule += f" meta skgid {GROUPS[machine]} drop;"
        subprocess.run(["nft", f"add table inet cut {{ chain out {{ {rule} }}; }}"], check=True)
        time.sleep(seconds)
        subprocess.run(["nft", "delete table inet cut"], check=True)
        self.until_connected(machine)

    def get(self, node, path):
        """Asks a daemon directly, which costs far less processor time than a command."""
        connection = http.client.HTTPConnection("gpuvine")
        with socket.socket(socket.AF_UNIX) as connection.sock:
            connection.sock.settimeout(PATIENCE)
            connection.sock.connect(str(self.root / node / "gpuvine.sock"))
            connection.request("GET", f"/v1/{path}")
            return json.load(connection.getresponse())

    def join(self, name, options, user):
        self.options[name] = options
        named = ["--user", user] if user else []
        if name in self.roles:
            named += ["--role", self.roles[name]]
        if self.daemons:
            options += ("--join", self.on(SERVERS[0], "invite", *named).output().strip())
        else:
            self.on(name, "init", *named).output()
        self.up(name, *options, before=self.inside(name))
        self.until_connected(name)

    def until_connected(self, name):
        def is_connected():
            nodes = self.get(name, "nodes")
            linked = {it["name"] for it in nodes if it["linked"] and it["state"] != "starting"}
            return linked >= self.daemons.keys() - self.closed - {name}

        assert soon(is_connected, pause=0.1), f"{name} lacks links: {self.get(name, 'nodes')}"

    def is_on(self, machine):
        return machine in self.daemons and machine not in self.closed

    def open(self, machine):
        """A laptop joins the mesh when it is first used."""
        if machine not in self.daemons:
            self.join(machine, LAPTOP, user_of(machine))
        elif machine in self.closed:
            self.closed.remove(machine)
            self.up(machine, *LAPTOP, before=self.inside(machine))
            self.until_connected(machine)

    def restart(self, name, signal_number):
        """Ends only the daemon of a machine, and starts it again."""
        daemon = self.daemon(name)
        daemon.send_signal(signal_number)
        assert soon(lambda: not daemon.is_running()), f"the daemon of {name} does not end"
        self.start_again(name)

    def start_again(self, name):
        log = self.daemons[name]
        (self.root / f"{name}-{log.popen.pid}.log").write_text(log.stderr)
        self.up(name, *self.options[name], before=self.inside(name))
        self.until_connected(name)

    def close(self, machine):
        """Ends all processes of a laptop at once."""
        self.closed.add(machine)
        self.daemons[machine].kill()
        self.signal_all(machine, signal.SIGKILL)

    def change_boot(self, machine):
        """The next processes of a laptop that is off take it for one that has booted."""
        boot = self.root / f"boot-{uuid.uuid4()}"
        boot.write_text(f"{uuid.uuid4()}\n")
        enter = ["nsenter", f"--mount={self.namespaces[machine]}"]
        mount = ["mount", "--bind", boot, "/proc/sys/kernel/random/boot_id"]
        subprocess.run([*enter, *mount], check=True)

    def signal_all(self, machine, signal_number):
        """Signals all processes of a laptop, except the process that holds its namespace."""
        namespace = os.readlink(self.namespaces[machine])
        for process in psutil.process_iter():
            path = f"/proc/{process.pid}/ns/mnt"
            with contextlib.suppress(OSError, psutil.Error):
                if path != self.namespaces[machine] and os.readlink(path) == namespace:
                    process.send_signal(signal_number)
