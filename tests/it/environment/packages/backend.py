"""Builds the package `own` in `src` without downloading a build backend."""

import os
import zipfile


def build(folder, name, text):
    wheel = "own-1.0-py3-none-any.whl"
    with zipfile.ZipFile(os.path.join(folder, wheel), "w") as file:
        file.writestr(name, text)
        about = "own-1.0.dist-info/"
        metadata = "Metadata-Version: 2.1\nName: own\nVersion: 1.0\n"
        file.writestr(about + "METADATA", metadata)
        tags = "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
        file.writestr(about + "WHEEL", tags)
        file.writestr(about + "entry_points.txt", "[console_scripts]\nown = own:main\n")
        file.writestr(about + "RECORD", "")
    return wheel


def build_wheel(folder, *_, **__):
    with open("src/own.py") as file:
        return build(folder, "own.py", file.read())


def build_editable(folder, *_, **__):
    return build(folder, "own.pth", os.path.abspath("src"))
