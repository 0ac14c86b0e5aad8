"""The two ways to run a program in a project: directly, and through gpuvine."""

import os
import signal
import socket
import sys
from pathlib import Path

from mesh import NETWORK, PAUSED, SERVER, until

# Both sides get the same commit.
COMMIT = """
git init -q -b main
git remote add origin https://git.example/ada/project.git
git config user.name ada
git config user.email ada@git.example
git add .
GIT_AUTHOR_DATE='@1700000000 +0000' GIT_COMMITTER_DATE='@1700000000 +0000' git commit -qm first
git tag v1
"""

# One thread gives the same sums on both sides. The programs contact no other machine but the Hub.
SETTINGS = {
    "OMP_NUM_THREADS": "1",
    "GLOO_SOCKET_IFNAME": "lo",
    "HF_HUB_DISABLE_TELEMETRY": "1",
    "WANDB_ERROR_REPORTING": "false",
}

# With the installed programs first.
PATH = f"{Path(sys.executable).parent}:/usr/local/bin:/usr/bin:/bin"


def is_second_attempt(job):
    return job.get("earlier") and job["state"] not in ("waiting", "starting")


class Local:
    def __init__(self, mesh, folder):
        self.mesh = mesh
        self.folder = folder

    def start(self, *command, options=()):
        """Starts a command. `options` are those of `gpuvine run`."""
        if command[0].endswith(".py"):
            command = ("python", *command)
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = str(free.getsockname()[1])
        env = {**SETTINGS, "PATH": PATH, "PET_MASTER_PORT": port}
        return self.mesh.start(command, self.folder, env)

    def run(self, *command, options=()):
        return self.start(*command, options=options).output_without_pause()

    def cancel(self, process):
        process.popen.send_signal(signal.SIGTERM)
        process.wait()

    def run_with_crash(self, *command, options, checkpoint):
        """Kills the machine when the command has paused. Returns what the next attempt prints."""
        self.start(*command).until_printed(PAUSED).kill()
        return self.run(*command)


class Remote(Local):
    def arguments(self, command, options):
        env = {**NETWORK, **SETTINGS}
        if not (self.folder / "requirements.txt").exists():
            env["PATH"] = PATH
        variables = [word for name, value in env.items() for word in ("-e", f"{name}={value}")]
        return [*variables, *options, *command]

    def start(self, *command, options=()):
        return self.mesh.gpuvine("run", *self.arguments(command, options), folder=self.folder)

    def cancel(self, process):
        self.mesh.gpuvine("cancel", self.mesh.ask("jobs")[0]["id"]).output()
        process.wait()

    def run_with_crash(self, *command, options, checkpoint):
        mesh = self.mesh
        mesh.add("beta", *SERVER)
        arguments = self.arguments(command, ["--restart-on", "node-loss:10s", *options])
        job = mesh.gpuvine("submit", *arguments, folder=self.folder).output().strip()
        mesh.gpuvine("logs", "--follow", job).until_printed(PAUSED).kill()
        there = [self.folder / name for name in checkpoint]
        until("the checkpoint has arrived", lambda: all(map(os.path.exists, there)), 180)
        mesh.daemons[mesh.ask("jobs")[0]["node_name"]].kill()
        until("the job runs again", lambda: is_second_attempt(mesh.ask("jobs", "--all")[0]), 300)
        printed = mesh.gpuvine("logs", "--follow", "--stdout", job).output_without_pause()
        mesh.gpuvine("wait", job).output()
        return printed
