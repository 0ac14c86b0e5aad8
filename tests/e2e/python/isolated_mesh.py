"""A mesh in which each server has a mount namespace, and sees neither the laptop's files nor the
package. The servers' Python has no cloudpickle."""

import os
import shutil
import sys
from pathlib import Path

from mesh import LAPTOP, Mesh, until

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib

HERE = Path(__file__).resolve().parent
PACKAGE = HERE.parents[2] / "clients/python"

# Covers the folders before `--` with empty ones, and runs the rest.
HIDE = 'until [ "$1" = -- ]; do mount -t tmpfs -o mode=755 none "$1"; shift; done; shift; exec "$@"'


class IsolatedMesh(Mesh):
    def __init__(self, root):
        super().__init__(root)
        self.files = root / "files"
        installed = self.files / "installed"
        metadata = installed / "gpuvine-0.dist-info"
        metadata.mkdir(parents=True)
        (installed / "gpuvine").symlink_to(self.program)
        project = tomllib.loads((HERE.parents[2] / "pyproject.toml").read_text())["project"]
        points = [f"{name} = {it}" for name, it in project["entry-points"]["submitit"].items()]
        (metadata / "entry_points.txt").write_text("\n".join(["[submitit]", *points]))
        (metadata / "METADATA").write_text("Name: gpuvine\nVersion: 0\n")
        self.user_env = {
            "GPUVINE_DIR": str(root / "laptop"),
            "HOME": self.env["HOME"],
            "PATH": f"{installed}:{os.environ['PATH']}",
            "PYTHONPATH": f"{PACKAGE}:{installed}",
        }

    def start_laptop(self):
        self.up("laptop", *LAPTOP)

    def add_server(self, name, gpus="sim:4xA100-80G", always_on="true"):
        (self.root / name).mkdir()
        apart = ["unshare", "--mount"]
        if os.geteuid() != 0:
            apart += ["--map-current-user", "--keep-caps"]
        hidden = [self.files, self.root / "laptop", self.root / name, PACKAGE]
        apart += ["sh", "-ec", HIDE, "sh", *hidden, "--"]
        self.add(name, "--gpus", gpus, "--always-on", always_on, before=apart)

    def python(self, *arguments, program=sys.executable, env=None):
        """Starts another Python process on the laptop, in the current project."""
        return self.start([program, *arguments], Path.cwd(), {**self.user_env, **(env or {})})

    def open_gate(self, future):
        """Lets a call of `gate()` return."""
        until_running(future)
        self.gpuvine("cp", __file__, f"{future.job_id}:go").output()


def copy_program(name, *packages):
    """Puts a program into the project. Nodes install these packages, in the tested versions."""
    shutil.copy(HERE / "programs" / name, ".")
    pins = (HERE / "requirements.txt").read_text().splitlines()
    wanted = [pin for pin in pins if pin.partition("==")[0] in packages]
    Path("requirements.txt").write_text("\n".join(wanted))


def until_running(*futures):
    until(f"{futures} are running", lambda: all(future.running() for future in futures))


def gate():
    """Returns a function that waits for `IsolatedMesh.open_gate`. Being local, it is pickled by value."""

    def wait(value=None):
        import time

        while not os.path.exists("go"):
            time.sleep(0.02)
        return value

    return wait
