"""Packs calls of a function into a folder, and submits a job that has it as `--data`."""

from __future__ import annotations

import functools
import importlib.util
import io
import json
import marshal
import os
import pickle
import sys
import sysconfig
import tempfile
import types
import zipfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import cloudpickle  # type: ignore[import-untyped]

from . import _worker
from ._daemon import Daemon, View
from ._options import flags

Arguments = tuple[Sequence[Any], Mapping[str, Any]]

# submitit finds its plugins by their metadata, also on a node on which gpuvine is not installed.
METADATA = {
    "METADATA": "Metadata-Version: 2.1\nName: gpuvine-job\nVersion: 0\n",
    "entry_points.txt": "[submitit]\njob_environment = gpuvine.submitit:GpuvineJobEnvironment\n",
}


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Keeps the file names of code for tracebacks. cloudpickle would write `<dynamic-code>`."""

    def dump_with_names(self, value: object) -> dict[str, object]:
        """Adds the classes and functions of the script that a value uses, by their names."""
        self.named: dict[str, object] = {}
        self.dump(value)
        self.dump(dict(self.named))
        return self.named

    def reducer_override(self, value: object) -> Any:
        if isinstance(value, (type, types.FunctionType)) and value.__module__ == "__main__":
            self.named[value.__qualname__] = value
        if isinstance(value, types.CodeType):
            return marshal.loads, (marshal.dumps(value),)
        return super().reducer_override(value)


def submit_calls(
    daemon: Daemon,
    function: Callable[..., Any],
    calls: Sequence[Arguments],
    options: Mapping[str, Any],
    array: str | None,
) -> View:
    version = "{}.{}".format(*sys.version_info)
    start = start_folder(options.get("project"))
    with tempfile.TemporaryDirectory(prefix="gpuvine-") as temporary:
        folder = Path(temporary).resolve() / _worker.FOLDER
        folder.mkdir()
        (folder / "code.zip").write_bytes(code())
        with (folder / "function").open("wb") as file:
            pickle.dump(search_path(start), file)
            named = Pickler(file).dump_with_names(function)
        named = {**write_arguments(folder / "arguments", calls), **named}
        with (folder / "names").open("wb") as file:
            Pickler(file).dump_with_names(named)
        # Pickled code runs only in the version of Python that has compiled it.
        env = {"UV_PYTHON": version, **(options.get("env") or {})}
        # The node keeps the outcomes until `_outcomes.confirm`, however long that takes.
        env["GPUVINE_RESULTS"] = "outcomes"
        words = [*flags({**options, "env": env}), f"--data={folder}"]
        command = ["python3", "-c", _worker.BOOTSTRAP, version, os.path.relpath(folder, start)]
        return submit_command(daemon, ["--", *command], words, array)


def submit_command(
    daemon: Daemon, command: Sequence[str], words: Sequence[str], array: str | None
) -> View:
    if array is not None:
        words = [*words, f"--array={array}"]
    # All accounts can read the arguments of a process, and variables may be secret.
    variables = [word.removeprefix("--env=") for word in words if word.startswith("--env=")]
    words = [word for word in words if not word.startswith("--env=")]
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", prefix="gpuvine-") as file:
        # TOML reads a list of JSON, except for this character.
        file.write("env = " + json.dumps(variables, ensure_ascii=False).replace("\x7f", "\\u007f"))
        file.flush()
        job: View = daemon.run(["submit", "--quiet", f"--file={file.name}", *words, *command])
    return job


def runs_calls(job: View) -> bool:
    """Whether a job was submitted by `submit_calls`."""
    return any(_worker.MODULE in word for word in (job.get("command_line") or {}).get("words", []))


def start_folder(project: str | os.PathLike[str] | None) -> Path:
    """The folder of this machine in whose copy the job starts."""
    here = Path.cwd()
    root = Path(project or here).resolve()
    return here if here.is_relative_to(root) else root


def search_path(start: Path) -> list[str]:
    """The user's own folders in `sys.path`. They are relative: the copy may be elsewhere."""
    library = Path(sysconfig.get_path("stdlib")).resolve()
    folders = [Path(entry).resolve() for entry in sys.path]
    return [
        os.path.relpath(folder, start)
        for folder in folders
        if folder.is_dir()
        and not folder.is_relative_to(library)
        and not {"site-packages", "dist-packages"} & set(folder.parts)
    ]


def write_arguments(path: Path, calls: Sequence[Arguments]) -> dict[str, object]:
    """Returns what they use of the script."""
    offsets, named = [], {}
    with path.open("wb") as file:
        file.seek(_worker.OFFSET_BYTES * len(calls))
        for call in calls:
            offsets.append(file.tell().to_bytes(_worker.OFFSET_BYTES, "big"))
            named.update(Pickler(file).dump_with_names(call))
        file.seek(0)
        file.writelines(offsets)
    return named


@functools.cache
def code() -> bytes:
    """The worker, this package and cloudpickle as an archive, so that nodes need none of them."""
    sources = {f"{_worker.MODULE}.py": Path(_worker.__file__)}
    for package in (Path(__file__).parent, Path(cloudpickle.__file__).parent):
        sources.update((f"{package.name}/{path.name}", path) for path in package.glob("*.py"))
    files = {f"gpuvine_job-0.dist-info/{name}": text.encode() for name, text in METADATA.items()}
    for name, path in sources.items():
        files[name] = path.read_bytes()
        # Otherwise each call compiles the sources again. Flag 1 is bytecode that is used without
        # a check (PEP 552). Another version of Python ignores it, and reads the source.
        header = importlib.util.MAGIC_NUMBER + (1).to_bytes(4, "little") + bytes(8)
        compiled = compile(files[name], name, "exec", dont_inherit=True)
        files[f"{name}c"] = header + marshal.dumps(compiled)
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as writer:
        for name, content in sorted(files.items()):
            # A `ZipInfo` has a fixed time, so the archive stays the same and is sent only once.
            writer.writestr(zipfile.ZipInfo(name), content)
    return archive.getvalue()
