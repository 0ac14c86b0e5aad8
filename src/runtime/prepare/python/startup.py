"""Runs when a Python process of a gpuvine job starts.

Names the job's list of packages after a failed import, provides pip if the
environment has none, and keeps a job with GPUs from the node's torch for CPUs. Every
process pays for the imports at the top, so the others are in the functions that need
them.
"""

from __future__ import annotations

import atexit
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec


class LastFinder:
    """The last finder in `sys.meta_path`: it sees only modules that are missing."""

    def __init__(self, cache: str) -> None:
        self.cache = cache
        self.missing: str | None = None

    def find_spec(self, name: str, *_: object, **__: object) -> ModuleSpec | None:
        if name != "pip":
            self.missing = name
            return None
        import site
        from importlib.machinery import PathFinder

        found = PathFinder.find_spec(name, site.getsitepackages([sys.base_prefix]))
        return found or PathFinder.find_spec(name, [unpack_pip(self.cache)])


class TorchGuard:
    """Ends a job with GPUs that is about to import the node's torch for CPUs.

    The node checks a torch that it installs itself before the command starts.
    """

    def find_spec(self, name: str, *_: object, **__: object) -> ModuleSpec | None:
        if name != "torch":
            return None
        from importlib.machinery import PathFinder

        spec = PathFinder.find_spec(name)
        if not spec or not is_inherited_build_for_cpus(spec):
            return None
        # A library that only asks whether torch exists does not call the loader.
        spec.loader = self  # type: ignore[assignment]
        return spec

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, _module: object) -> None:
        sys.exit(
            "gpuvine: the torch of this node's Python cannot use GPUs: add torch to a "
            "requirements.txt, or to run on the CPU, add `-e UV_TORCH_BACKEND=cpu`"
        )


def is_inherited_build_for_cpus(spec: ModuleSpec) -> bool:
    import re
    from importlib.machinery import PathFinder

    # Beside JAX, torch usually only loads the data.
    if not spec.origin or PathFinder.find_spec("jax"):
        return False
    if spec.origin.startswith((sys.prefix, os.getcwd() + os.sep)):
        return False
    try:
        with open(os.path.join(os.path.dirname(spec.origin), "version.py"), "rb") as file:
            return not re.search(rb"^(cuda|hip)\b.*= ['\"]", file.read(), re.MULTILINE)
    except OSError:
        return False


def unpack_pip(cache: str) -> str:
    """Returns a folder for pip. Fills it from Python's own wheel, or else with uv."""
    folder = os.path.join(cache, "pip-{}.{}".format(*sys.version_info))
    if os.path.isdir(folder):
        return folder

    import glob
    import subprocess
    import tempfile
    import zipfile
    from contextlib import suppress

    bundled = os.path.join(os.path.dirname(os.__file__), "ensurepip", "_bundled")
    wheels = [
        wheel
        for place in (bundled, "/usr/share/python-wheels")
        for wheel in glob.glob(os.path.join(glob.escape(place), "pip-*.whl"))
    ]
    # If this fails, another process was faster, or the import of pip fails as usual.
    with suppress(OSError), tempfile.TemporaryDirectory(dir=cache) as scratch:
        new = os.path.join(scratch, "new")
        if wheels:
            with zipfile.ZipFile(wheels[0]) as wheel:
                wheel.extractall(new)
        else:
            install = ["uv", "pip", "install", "--quiet", "--python", sys.executable]
            if subprocess.call([*install, "--target", new, "pip"]) != 0:
                return folder
        os.rename(new, folder)
    return folder


def missing_module(finder: LastFinder) -> str | None:
    """The module whose absence ends this process, if that is the reason."""
    error = getattr(sys, "last_value", None)
    # `python -m` replaces this argument when it has found the module.
    if error is None and sys.argv[:1] == ["-m"]:
        return finder.missing
    seen = set()
    while error is not None and id(error) not in seen:
        if isinstance(error, ModuleNotFoundError) and error.name:
            return error.name
        seen.add(id(error))
        error = error.__cause__
    return None


def explain(finder: LastFinder, advice: str) -> None:
    # All processes of torchrun fail alike, and a prompt survives its errors.
    if os.environ.get("LOCAL_RANK", "0") != "0" or hasattr(sys, "ps1"):
        return
    name = missing_module(finder)
    if name and sys.stderr is not None and not getattr(sys.stderr, "closed", False):
        print(f"gpuvine: no module {name!r} {advice}", file=sys.stderr)


def start(advice: str, cache: str) -> None:
    finder = LastFinder(cache)
    sys.meta_path.append(finder)
    if "GPUVINE_GPU_MAKER" in os.environ and os.environ.get("UV_TORCH_BACKEND") != "cpu":
        sys.meta_path.insert(0, TorchGuard())
    atexit.register(explain, finder, advice)
