"""Real daemons with simulated GPUs on 127.0.0.1, and the processes that tests start."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import psutil
from up import up_arguments

# Seconds that anything may take. The slowest step installs torch.
PATIENCE = 900

# What a machine may need to reach PyPI and the Hugging Face Hub.
NETWORK = {
    name: value
    for name, value in os.environ.items()
    if name.startswith(("HF_HUB_", "SSL_CERT_"))
    or name.endswith("_CA_BUNDLE")
    or name.lower() in ("hf_endpoint", "http_proxy", "https_proxy", "no_proxy")
}

SERVER = ("--gpus", "sim:4xA100-80G")
# The default, unless that would find real GPUs.
NO_GPUS = "none" if any(map(os.path.exists, ["/proc/driver/nvidia", "/dev/dxg"])) else "auto"
LAPTOP = ("--gpus", NO_GPUS, "--always-on", "false")

# What a program prints when it has saved a checkpoint and waits to be interrupted.
PAUSED = "paused\n"

# Supervisors of tasks leave their daemon. As a subreaper, this parent keeps them in its tree.
MACHINE = """
import contextlib, ctypes, os, sys
ctypes.CDLL(None).prctl(36, 1, 0, 0, 0)
os.spawnv(os.P_NOWAIT, sys.argv[1], sys.argv[1:])
with contextlib.suppress(ChildProcessError):
    while True:
        os.wait()
"""


def until(what, find, patience=PATIENCE):
    """Returns the first true value of `find`."""
    deadline = time.monotonic() + patience
    while not (found := find()):
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.2)
    return found


def remove_folder(folder):
    """Also removes folders that a daemon or a task has made read-only."""
    subprocess.run(["chmod", "-Rf", "u+rwX", folder], check=False)
    shutil.rmtree(folder)


class Process:
    """A running command whose output can be read at any time."""

    def __init__(self, command, folder, env, logs):
        self.command = [str(word) for word in command]
        files = Path(tempfile.mkdtemp(dir=logs))
        self.files = files / "stdout", files / "stderr"
        with self.files[0].open("w") as stdout, self.files[1].open("w") as stderr:
            self.popen = subprocess.Popen(
                self.command,
                cwd=folder,
                env=env,
                stdin=subprocess.PIPE,
                stdout=stdout,
                stderr=stderr,
                start_new_session=True,
            )

    @property
    def stdout(self):
        return self.files[0].read_text(errors="replace")

    @property
    def stderr(self):
        return self.files[1].read_text(errors="replace")

    def __repr__(self):
        return f"{' '.join(self.command)}\n{self.stdout[-3000:]}\n{self.stderr[-5000:]}"

    def until_printed(self, text):
        def is_printed():
            has_ended = self.popen.poll() is not None
            found = text in self.stdout or text in self.stderr
            assert found or not has_ended, f"ended before it printed {text!r}: {self}"
            return found

        until(f"{self.command} prints {text!r}", is_printed)
        return self

    def resume(self):
        """Lets a program continue that waits for a line of input."""
        self.popen.stdin.write(b"\n")
        self.popen.stdin.flush()

    def wait(self):
        code = self.popen.wait(PATIENCE)
        self.popen.stdin.close()
        return code

    def output(self):
        """The standard output of a command that must succeed."""
        code = self.wait()
        assert code == 0, f"exit code {code}: {self}"
        return self.stdout

    def output_without_pause(self):
        """A program that should have resumed pauses again if it finds no checkpoint."""
        until(
            f"{self.command} ends", lambda: self.popen.poll() is not None or PAUSED in self.stdout
        )
        assert PAUSED not in self.stdout, f"it has not resumed: {self}"
        return self.output()

    def kill(self):
        """Ends the command and all its descendants at once, as a crash of their machine does."""
        if self.popen.poll() is None:
            top = psutil.Process(self.popen.pid)
            stopped = []
            while new := [it for it in [top, *top.children(recursive=True)] if it not in stopped]:
                for process in new:
                    with contextlib.suppress(psutil.NoSuchProcess):
                        process.suspend()
                stopped += new
            for process in stopped:
                with contextlib.suppress(psutil.NoSuchProcess):
                    process.kill()
        self.wait()


class Mesh:
    """A laptop without GPUs, on which commands are typed, and the servers that have joined it."""

    def __init__(self, root):
        self.root = root
        self.program = Path(os.environ["GPUVINE_BIN"]).resolve()
        self.env = {"PATH": "/usr/local/bin:/usr/bin:/bin", "HOME": str(root / "home"), **NETWORK}
        # The default depends on the battery of this machine. `--always-on` overrides the variable.
        self.env["GPUVINE_ALWAYS_ON"] = "true"
        self.daemons = {}
        # The TCP ports of the nodes that keep theirs across restarts.
        self.ports = {}
        self.processes = []
        for folder in ("home", "logs"):
            (root / folder).mkdir()

    @classmethod
    @contextlib.contextmanager
    def temporary(cls, parent="/var/tmp", prints_logs=True):
        """A mesh without nodes in a new folder. Its processes and the folder go when the block ends.

        pytest's own folders have paths too long for sockets, and other users cannot enter them.
        Tasks have a /tmp of their own, so they see the folder only if `parent` is elsewhere.
        """
        with tempfile.TemporaryDirectory(prefix="gpuvine-", dir=parent) as root:
            os.chmod(root, 0o755)
            mesh = cls(Path(root).resolve())
            try:
                yield mesh
            finally:
                mesh.stop()
                if prints_logs:
                    mesh.print_logs()

    def start(self, command, folder="/", env=None):
        process = Process(command, folder, {**self.env, **(env or {})}, self.root / "logs")
        self.processes.append(process)
        return process

    def gpuvine(self, *arguments, folder="/"):
        # The command line sends its own uv to nodes that have none.
        return self.start(self.command("laptop", *arguments), folder, {"PATH": os.environ["PATH"]})

    def ask(self, *arguments):
        return self.json("laptop", *arguments)

    def command(self, node, *arguments):
        return [self.program, "--dir", self.root / node, *arguments]

    def on(self, node, *arguments, folder="/"):
        return self.start(self.command(node, *arguments), folder)

    def json(self, node, *arguments):
        return json.loads(self.on(node, "--json", *arguments).output())

    def add(self, name, *options, user="ada", before=()):
        """Starts a new node. The first one creates the mesh, and invites the others."""
        named = ["--user", user] if user else []
        founder = next(iter(self.daemons), name)
        if founder == name:
            self.on(name, "init", *named).output()
        else:
            options += ("--join", self.on(founder, "invite", *named).output().strip())
        self.up(name, *options, before=before)

        def has_joined():
            nodes = self.json(founder, "nodes")
            return any(node["name"] == name and node["state"] == "serving" for node in nodes)

        until(f"{name} has joined", has_joined, 60)

    def up(self, name, *options, before=()):
        """Starts a node's daemon. `before` is a command that runs the words after it."""
        up = self.command(name, *up_arguments(name, *options, port=self.ports.get(name, 0)))
        self.daemons[name] = self.start([*before, sys.executable, "-c", MACHINE, *up])
        self.daemons[name].until_printed("}\n")

    def daemon(self, node):
        """The process of a node's daemon. Its siblings are the supervisors of tasks."""
        children = psutil.Process(self.daemons[node].popen.pid).children()
        return min(children, key=lambda process: (process.create_time(), process.pid))

    def kill_background(self, node=None):
        """Ends what commands have left in the background, on one node or on all."""
        for process in psutil.process_iter():
            with contextlib.suppress(psutil.Error):
                # Only descendants of this mesh's commands have started with its home folder.
                is_ours = process.environ().get("HOME") == self.env["HOME"]
                if is_ours and (node is None or str(self.root / node) in process.cmdline()):
                    process.kill()

    def stop(self):
        for process in self.processes:
            process.kill()
        self.kill_background()

    def print_logs(self):
        for name, daemon in self.daemons.items():
            # pytest shows this if the test has failed.
            print(f"--- log of {name}\n{daemon.stderr[-3000:]}")
