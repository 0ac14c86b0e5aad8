"""Compiles the stand-ins for one version of NVIDIA's driver."""

import subprocess
from pathlib import Path

HERE = Path(__file__).parent


def compile_library(output, *arguments):
    options = ["-shared", "-fPIC", "-O1", "-Wall", "-Wextra", "-Werror"]
    subprocess.run(["cc", *options, "-o", output, *arguments], check=True)
    return output


class Driver:
    """`packages` is a folder that `download` has made. The stand-ins are written to `output`."""

    def __init__(self, packages, output):
        self.packages = packages
        self.version = (packages / "version").read_text().strip()

        self.kernel = compile_library(
            output / "kernel.so",
            "-fvisibility=hidden",
            "-U_FORTIFY_SOURCE",
            f'-DDRIVER_VERSION="{self.version}"',
            f"-isystem{packages / 'include'}",
            *sorted(HERE.glob("driver/*.c")),
        )

        # The real library calls itself libcuda.so.1, too. To depend on its file name instead,
        # contexts.c is linked with an empty library of that name.
        real_name = f"-Wl,-soname,/usr/local/lib/libcuda.so.{self.version}"
        empty = compile_library(output / "empty.so", real_name, "-xc", "/dev/null")
        self.contexts = compile_library(
            output / "contexts.so", HERE / "contexts.c", "-Wl,--no-as-needed", empty
        )
