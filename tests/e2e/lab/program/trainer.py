"""The script of each job in a plan about results: `train.py WITNESSES NAME [ARGUMENT...]`.

It reads its actions from a file, so gpuvine sees only the paths that the plan puts into the
command. It records all its files at its start and after each action. The user has the same actions,
except for the last three:

    write:PATH:BYTES           writes one file
    many:FOLDER:COUNT          writes small files
    save:FOLDER:BYTES[:NAME]   writes the parts of a checkpoint, and then one more file
    delete:PATH                deletes a file or a folder
    move:FROM:TO               renames, and replaces what is there
    swap:ONE:OTHER             exchanges two names
    link:PATH:TARGET           replaces a link, or turns a folder into a link to its new place
    half:FOLDER:BYTES          like `save`, but waits at the gate within the last part
    gate                       waits until the plan lets the job continue
    fail                       exits with 1

The first line of each file is its *mark*, which is different for each write.
"""

import contextlib
import fcntl
import json
import os
import shutil
import signal
import sys
from collections.abc import Callable

PARTS = ("model.pt", "optimizer.pt")
CUT = " cut"
STARTED = "the script has started"
SKIPPED = (".git", ".cache", ".local", ".venv", "__pycache__")

# The mark of the file at each path.
Files = dict[str, str]


def content(mark: str) -> bytes:
    return f"{mark}\n".encode().ljust(int(mark.split()[-1]), b"x")


def mark_of(path: str) -> str | None:
    """`mark JOB.INDEX ACTION NAME BYTES`, with `CUT` after it if the file is not whole."""
    with contextlib.suppress(OSError), open(path, "rb") as file:
        if (found := file.read()).startswith(b"mark "):
            mark = found.partition(b"\n")[0].decode()
            return mark if found == content(mark) else mark + CUT
    return None


def files_in(top: str) -> Files:
    """Follows no link below `top`. The paths are relative to it."""
    found = {}
    for folder, folders, names in os.walk(top):
        folders[:] = [it for it in folders if it not in SKIPPED and not it.startswith(".gpuvine-")]
        for path in (f"{folder}/{name}" for name in names if not name.startswith(".gpuvine-")):
            if not os.path.islink(path) and (mark := mark_of(path)):
                found[path[len(top) + 1 :]] = mark
    return found


def write(path: str, author: str, size: str, pause: Callable[[], None] | None = None) -> None:
    os.makedirs(os.path.dirname(path), exist_ok=True)
    line, end, rest = content(f"mark {author} {os.path.basename(path)} {size}").partition(b"\n")
    with open(path, "wb", buffering=0) as file:
        file.write(line + end)
        if pause:
            pause()
        file.write(rest)


def delete(path: str) -> None:
    if os.path.isdir(path) and not os.path.islink(path):
        shutil.rmtree(path)
    elif os.path.lexists(path):
        os.unlink(path)


def move(source: str, target: str) -> None:
    if os.path.lexists(source) and source != target:
        delete(target)
        os.makedirs(os.path.dirname(target), exist_ok=True)
        shutil.move(source, target)


def link(path: str, target: str) -> None:
    place = os.path.join(os.path.dirname(path), target)
    if os.path.islink(path):
        os.unlink(path)
    move(path, place)
    os.makedirs(place, exist_ok=True)
    os.symlink(target, path)


def perform(
    action: str, author: str, locate: Callable[[str], str], pause: Callable[[], None] | None = None
) -> None:
    """`locate` gives the real path for a path of the plan."""
    verb, path, *values = action.split(":")
    path = locate(path)

    if verb == "write":
        write(path, author, values[0])
    elif verb == "many":
        for number in range(int(values[0])):
            write(f"{path}/{number}.npy", author, "100")
    elif verb in ("save", "half"):
        write(f"{path}/{PARTS[0]}", author, values[0])
        write(f"{path}/{PARTS[1]}", author, "3000", pause if verb == "half" else None)
        for name in values[1:]:
            write(f"{path}/{name}", author, "100")
    elif verb == "delete":
        delete(path)
    elif verb == "move":
        move(path, locate(values[0]))
    elif verb == "swap":
        move(path, f"{path}.swapped")
        move(locate(values[0]), path)
        move(f"{path}.swapped", locate(values[0]))
    elif verb == "link":
        link(path, values[0])


class Script:
    def __init__(self, witnesses: str, name: str, *arguments: str) -> None:
        self.prefix = f"{witnesses.removeprefix('file:')}/{name}"
        self.name, self.index = name, os.environ.get("SLURM_ARRAY_TASK_ID", "")
        self.log = os.open(f"{os.path.dirname(self.prefix)}/log", os.O_WRONLY | os.O_APPEND)
        with open(f"{self.prefix}.json") as file:
            orders = json.load(file)
        self.actions: list[str] = orders["actions"]
        # gpuvine may have changed the paths in the command.
        paths = [word for word in arguments if not word.startswith("--")]
        self.places = {place: place for place in orders["outside"]}
        self.places |= dict(zip(orders["named"], paths, strict=True))

    def locate(self, path: str) -> str:
        for place, real in self.places.items():
            if f"{path}/".startswith(f"{place}/"):
                return os.path.join(".", real + path[len(place) :])
        return f"./{path}"

    def note(self, kind: str) -> None:
        links = {name: name for name in os.listdir() if os.path.islink(name)}
        files = files_in(".")
        for place, real in (links | self.places).items():
            files |= {f"{place}/{path}": mark for path, mark in files_in(real).items()}
        files = {path: mark for path, mark in files.items() if not path.startswith(".gpuvine")}
        event = {"kind": kind, "job": self.name, "index": self.index, "files": files}
        os.write(self.log, f"{json.dumps(event)}\n".encode())

    def wait_at_gate(self) -> None:
        self.note("waits")
        fcntl.flock(os.open(f"{self.prefix}.gate", os.O_RDONLY), fcntl.LOCK_SH)

    def run(self) -> None:
        # Elements may share a folder. They take turns, so that each records only its own changes.
        fcntl.flock(os.open(f"{self.prefix}.json", os.O_RDONLY), fcntl.LOCK_EX)
        print(STARTED, file=sys.stderr, flush=True)
        self.note("started")

        for number, action in enumerate(self.actions):
            if action == "gate":
                self.wait_at_gate()
            elif action != "fail":
                author = f"{self.name}.{self.index} {number}"
                try:
                    perform(action.replace("%", self.index), author, self.locate, self.wait_at_gate)
                except OSError as error:
                    # A write that the node refuses leaves no file to account for.
                    print(f"action {number}: {error.strerror}", file=sys.stderr)
                self.note("acted")
        self.note("done")
        sys.exit("fail" in self.actions)


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    Script(*sys.argv[1:]).run()
