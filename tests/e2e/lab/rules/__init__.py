"""Each module of this package is a rule. Its `check(lab)` reports faults after all jobs have ended."""

import importlib
import pkgutil

RULES = [importlib.import_module(f"{__name__}.{it.name}") for it in pkgutil.iter_modules(__path__)]
