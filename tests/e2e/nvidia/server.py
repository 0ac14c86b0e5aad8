"""A mesh of one node, whose daemon finds the GPUs by itself."""

import json
import os
import shutil

from machine import ACCOUNT, ACCOUNT_ID, PROGRAM, REPORT
from mesh import Mesh, until

# Seconds. Nothing is installed in these tests.
PATIENCE = 90


def seen_by_all(uuids):
    """What report.py prints in a process that has exactly these GPUs."""
    return {"nvidia-smi": uuids, "NVML": uuids, "CUDA": uuids}


class Server(Mesh):
    def __init__(self, root):
        super().__init__(root)
        self.program = PROGRAM
        self.as_account = []

    def drop_root(self):
        """The daemon and all commands will run under an ordinary account."""
        ids = [f"--reuid={ACCOUNT}", f"--regid={ACCOUNT}", "--clear-groups"]
        self.as_account = [shutil.which("setpriv"), *ids]
        for folder in (self.root, self.root / "home"):
            os.chown(folder, ACCOUNT_ID, ACCOUNT_ID)

    def command(self, node, *arguments):
        return [*self.as_account, *super().command(node, *arguments)]

    def gpuvine(self, *arguments):
        return self.on("server", *arguments)

    def start_daemon(self):
        """Does not wait until the daemon has read the GPUs."""
        self.gpuvine("init", "--user", "ada").output()
        self.up("server")

    def gpus(self):
        return sorted(self.json("server", "gpus"), key=lambda gpu: gpu["index"])

    def uuids(self):
        return [gpu["uuid"] for gpu in self.gpus()]

    def gpus_with_details(self):
        """A busy daemon answers with an earlier reading, which may have no details."""

        def detailed():
            gpus = self.gpus()
            return all((gpu["details"] or {}).get("pci_address") for gpu in gpus) and gpus

        return until("the GPUs have details", detailed, PATIENCE)

    def until_gpus_are(self, states):
        """Returns the GPUs when they have these states, in the order of their indices."""

        def matching():
            gpus = self.gpus()
            return [gpu["state"] for gpu in gpus] == states and gpus

        return until(f"the GPUs are {states}", matching, PATIENCE)

    def nvidia_smi(self, *arguments):
        return self.start([*self.as_account, "nvidia-smi", *arguments]).output()

    def run(self, gpus, *command, name="test"):
        options = ["--no-upload", f"--gpus={gpus}", f"--name={name}"]
        return self.gpuvine("run", *options, "--", *command)

    def start_report(self, gpus, name="test", before=""):
        """Starts a job that prints what it sees, and then keeps its GPUs until it is resumed."""
        script = f"{before}\n/usr/bin/python3 {REPORT}\nread -r line"
        return self.run(gpus, "sh", "-ec", script, name=name)

    def report_of(self, job):
        return json.loads(job.until_printed("}\n").stdout)
