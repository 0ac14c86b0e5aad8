"""Machines with Debian and a real systemd, on a network that leads nowhere else."""

import itertools
import json
import os
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path

SYSTEMS = Path(os.environ["GPUVINE_SYSTEMS"])
TORCH = Path(os.environ["GPUVINE_REAL_VENV"])
PYTHON = "/opt/torch/bin/python"
NUMBERS = itertools.count(1)


def shell(script):
    subprocess.run(["bash", "-euc", script], check=True)


def until(what, check, secs=120):
    deadline = time.monotonic() + secs
    while not (found := check()):
        assert time.monotonic() < deadline, f"never: {what}"
        time.sleep(0.2)
    return found


def new_control_groups(name):
    """A machine gets a group in each hierarchy, and sees nothing above that group."""
    top, groups = Path("/sys/fs/cgroup"), []
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, own = line.split(":", 2)
        parent = top / (controllers.removeprefix("name=") or "unified") / own.lstrip("/")
        if (top / "cgroup.procs").exists():
            # With version 2 alone, a group with processes cannot pass controllers on.
            parent = top
        if parent.exists() and parent / name not in groups:
            (parent / name).mkdir()
            groups.append(parent / name)
        if controllers == "cpuset":
            shell(f"cd {parent}; for it in cpuset.cpus cpuset.mems; do cat $it >{name}/$it; done")
    return groups


class Machine:
    """It has the accounts ada and bob, a disk at /data, and the package at /opt/gpuvine.deb."""

    def __init__(self, name, debian, package, bridge):
        self.name, number = name, next(NUMBERS)
        self.address = f"10.77.0.{number}"
        self.root = Path(tempfile.mkdtemp(prefix="gpuvine-machine-", dir=SYSTEMS))
        self.network = self.root.name
        self.groups = new_control_groups(self.root.name)
        self.nspawn = self.init = None
        self.boot_options = []
        link = f"v{self.root.name[-8:]}"
        # dpkg replaces files and never writes into them, so the large folders can be links.
        shell(f"""
            cd {self.root}; chmod 755 .
            cp -al {SYSTEMS}/debian-{debian}/. .; ln {package} opt/gpuvine.deb
            for own in etc var/log var/lib/dpkg var/lib/systemd var/cache/debconf; do
                rm -r $own; cp -a {SYSTEMS}/debian-{debian}/$own $own
            done
            rm -f var/cache/apt/archives/lock var/lib/apt/lists/lock var/lib/dbus/machine-id
            rm -f etc/systemd/system/*.wants/{{docker*,containerd*,*.timer}}
            echo {name} >etc/hostname; echo 127.0.1.1 {name} >>etc/hosts; : >etc/machine-id
            for user in ada bob; do chroot . useradd --create-home --shell /bin/bash $user; done
            echo 'ada ALL=(ALL) NOPASSWD: ALL' >etc/sudoers.d/ada
            mkdir data; mkdir -m 777 srv/disk; mkdir -p var/log/journal
            echo '/srv/disk /data none bind' >etc/fstab
            ip netns add {self.network}
            ip link add {link} master {bridge} up type veth peer eth0 netns {self.network}
            ip -n {self.network} address add {self.address}/24 dev eth0
            ip -n {self.network} link set eth0 up
        """)
        # Linux lets users mount /proc and /sys only if nothing covers a part of them somewhere.
        self.append("/etc/fstab", "proc /run/whole/proc proc\nsysfs /run/whole/sys sysfs ro\n")
        # As on a real machine, the network is down at the end of a shutdown.
        self.write(
            "/etc/systemd/system/link.service",
            "[Unit]\nBefore=network.target\nWants=network.target\n"
            "[Service]\nType=oneshot\nRemainAfterExit=yes\n"
            "ExecStart=/opt/busybox ip link set eth0 up\n"
            "ExecStop=/opt/busybox ip link set eth0 down\n",
        )
        self.path("/etc/systemd/system/multi-user.target.wants/link.service").symlink_to(
            "../link.service"
        )
        shutil.copy(SYSTEMS / "debian-12/bin/busybox", self.path("/opt"))

    def path(self, path):
        return self.root / path.lstrip("/")

    def write(self, path, text, mode=0o644):
        self.path(path).parent.mkdir(parents=True, exist_ok=True)
        self.path(path).unlink(missing_ok=True)
        self.path(path).write_text(text)
        self.path(path).chmod(mode)

    def append(self, path, text):
        with self.path(path).open("a") as file:
            file.write(text)

    def in_groups(self, group, command):
        groups = [it / group if (it / group).exists() else it for it in self.groups]
        moves = [f"echo $$ >{it}/cgroup.procs" for it in groups]
        return ["sh", "-c", "; ".join([*moves, 'exec "$@"']), "sh", *command]

    def boot(self):
        options = f"""--quiet --boot --register=no --keep-unit --console=read-only --link-journal=no
            --resolv-conf=off --capability=CAP_NET_ADMIN --bind=/dev/fuse
            --system-call-filter=@keyring --directory={self.root} --bind-ro={TORCH}:/opt/torch
            --bind-ro={Path("/lib64/ld-linux-x86-64.so.2").resolve().parent}:/opt/libc
            --network-namespace-path=/run/netns/{self.network}"""
        command = self.in_groups("", ["systemd-nspawn", *options.split(), *self.boot_options])
        self.nspawn = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)

        def find_init():
            assert self.nspawn.poll() is None
            ask = ["pgrep", "--parent", str(self.nspawn.pid), "--exact", "systemd"]
            return subprocess.run(ask, check=False, capture_output=True).stdout

        self.init = int(until("systemd runs", find_init))
        self.until("systemctl is-active multi-user.target", user="root")

    def shut_down(self):
        """Types `reboot`, and returns the seconds until the machine is off."""
        began = time.monotonic()
        self.attempt("reboot", user="root")
        self.nspawn.wait(300)
        self.init = None
        return time.monotonic() - began

    def reboot(self):
        secs = self.shut_down()
        self.boot()
        return secs

    def remove(self):
        if self.init:
            print(self.attempt("journalctl -n 40 _COMM=gpuvine", user="root").stdout)
            os.kill(self.init, signal.SIGKILL)
            self.nspawn.wait()
        for group in self.groups:
            shell(f"find {group} -depth -type d -delete")
        shell(f"ip netns delete {self.network}; rm -rf --one-file-system {self.root}")

    def command(self, script, user):
        """The command that runs a script in a new login. Root needs no session."""
        line = ["bash", "-ec", script]
        if user != "root":
            line = ["runuser", "--login", user, "--command", shlex.join(line)]
        enter = ["nsenter", "--target", str(self.init), "--all"]
        clean = ["/usr/bin/env", "-i", "HOME=/root", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"]
        return self.in_groups("payload/init.scope", enter + clean + line)

    def attempt(self, script, user="ada", typed=""):
        command = self.command(script, user)
        return subprocess.run(
            command, input=typed, check=False, capture_output=True, text=True, timeout=400
        )

    def run(self, script, user="ada", typed=""):
        done = self.attempt(script, user, typed)
        assert done.returncode == 0, f"{self.name}$ {script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def said(self, script, user="ada"):
        """Both outputs of a script that may fail."""
        return self.attempt(f"exec 2>&1; {script}", user).stdout

    def until(self, script, user="ada", secs=120):
        until(f"{self.name}$ {script}", lambda: self.attempt(script, user).returncode == 0, secs)

    def job(self, name):
        jobs = json.loads(self.run("gpuvine jobs --json"))
        return next(job for job in jobs if job["name"] == name)

    def install(self):
        """Installs the package without those that it recommends."""
        self.run("dpkg --install /opt/gpuvine.deb", user="root")

    def join(self, founder, options="", sudo="sudo", user="ada"):
        ticket = founder.run(f"sudo gpuvine invite --user {user}")
        return self.run(f"{sudo} gpuvine start --join - {options} 2>&1", typed=ticket)
