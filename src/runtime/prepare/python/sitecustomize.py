"""Imports `launch.py` into a Python whose environment gpuvine has not created.

Python imports only the first module with this name, so this one runs the next one too.
"""

import os
import sys


def run_next() -> None:
    from importlib.machinery import PathFinder
    from importlib.util import module_from_spec

    own = os.path.dirname(os.path.abspath(__file__))
    others = [folder for folder in sys.path if os.path.abspath(folder) != own]
    spec = PathFinder.find_spec(__name__, others)
    if spec and spec.loader:
        sys.modules[__name__] = module_from_spec(spec)
        spec.loader.exec_module(sys.modules[__name__])


if sys.hexversion >= 0x03070000:
    __import__("_gpuvine_launch")
run_next()
