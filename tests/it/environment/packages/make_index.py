"""Fills the current folder with the package indexes `a`, `b` and `gpu`, and a conda channel."""

import hashlib
import io
import json
import os
import sys
import tarfile
import zipfile


def wheel(index, name, version, needs=(), platform="any"):
    os.makedirs(f"{index}/{name}", exist_ok=True)
    about = f"{name}-{version}.dist-info/"
    metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
    metadata += "".join(f"Requires-Dist: {need}\n" for need in needs)
    path = f"{index}/{name}/{name}-{version}-py3-none-{platform}.whl"
    with zipfile.ZipFile(path, "w") as file:
        file.writestr(f"{name}.py", f"version = {version!r}\n")
        file.writestr(about + "METADATA", metadata)
        tags = f"Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-{platform}\n"
        file.writestr(about + "WHEEL", tags)
        file.writestr(about + "RECORD", f"{name}.py,,\n")
    with open(path, "rb") as file, open(f"{index}-{name}-{version}.sha256", "w") as out:
        out.write(hashlib.sha256(file.read()).hexdigest())


def conda(name, version, files):
    about = {"name": name, "version": version, "build": "0", "build_number": 0}
    about.update(depends=[], subdir="noarch")
    listed = "\n".join(files)
    path = f"channel/noarch/{name}-{version}-0.tar.bz2"
    with tarfile.open(path, "w:bz2") as archive:
        info = {"info/index.json": json.dumps(about), "info/files": listed}
        for inside, text in {**info, **files}.items():
            entry = tarfile.TarInfo(inside)
            entry.mode = 0o755
            entry.size = len(text)
            archive.addfile(entry, io.BytesIO(text.encode()))
    with open(path, "rb") as file:
        data = file.read()
    about.update(size=len(data), sha256=hashlib.sha256(data).hexdigest())
    return os.path.basename(path), about


for number in ("1.0", "1.5", "2.0", "3.0rc1"):
    wheel("a", "tiny", number)
wheel("b", "tiny", "1.2")
wheel("b", "tiny", "1.0+cpu")
wheel("a", "upper", "1.0", ["tiny"])
wheel("a", "extra", "1.0")
wheel("a", "strict", "1.0", ["tiny<2"])
by_platform = ["cuda; sys_platform == 'linux'", "appnope; sys_platform == 'darwin'"]
wheel("a", "engine", "1.0", [*by_platform, "tiny"])
wheel("a", "cuda", "1.0")
wheel("a", "appnope", "1.0")
wheel("a", "metal", "1.0", ["extra"], platform="macosx_11_0_arm64")

# The channel's Python is this machine's, which takes the environment for a virtual one.
real = os.path.realpath(sys.executable)
program = f'#!/bin/bash\nexec -a "$0" {real} "$@"\n'
short = "{}.{}".format(*sys.version_info)
python = {
    "bin/python": program,
    "bin/python3": program,
    "pyvenv.cfg": f"home = {os.path.dirname(real)}\n",
    f"lib/python{short}/site-packages/README": "",
}
# Real pip comes from this machine's Python, too.
pip = f"import sys; sys.path += {sys.path[1:]!r}\n"
os.makedirs("channel/noarch")
packages = [
    conda("python", f"{short}.0", python),
    conda("pip", "23.0", {f"lib/python{short}/site-packages/pip.pth": pip}),
    conda("greeting", "1.0", {"etc/conda/activate.d/a.sh": "export WORD=hello\n"}),
]
with open("channel/noarch/repodata.json", "w") as out:
    json.dump({"info": {"subdir": "noarch"}, "packages": dict(packages)}, out)

# The index `gpu` has stand-ins for three releases of torch, with what their wheels say about CUDA.
for number, cuda, kernels in [
    ("2.6.0", "12.4", [50, 60, 70, 75, 80, 86, 90]),
    ("2.9.1", "12.8", [70, 75, 80, 86, 90, 100, 120]),
    ("2.14.1", "13.0", [75, 80, 86, 90, 100, 120]),
]:
    wheel("gpu", "torch", number)
    flags = ";".join(f"-gencode;arch=compute_{sm},code=sm_{sm}" for sm in kernels)
    with zipfile.ZipFile(f"gpu/torch/torch-{number}-py3-none-any.whl", "a") as file:
        file.writestr("torch/version.py", f"cuda = {cuda!r}\nhip = None\n")
        header = f'#define NVCC_FLAGS_EXTRA "{flags}"\n'
        file.writestr("torch/include/ATen/cuda/CUDAConfig.h", header)
wheel("gpu", "metal", "1.0", platform="macosx_11_0_arm64")

# A package without a wheel, whose build looks for a GPU. Each build gets a number of its own.
kernels_backend = """
import os, random, zipfile

def build_wheel(folder, *_, **__):
    has_gpu = os.environ["CUDA_VISIBLE_DEVICES"] != "-1" or "FORCE_CUDA" in os.environ
    name, about = "kernels-1.0-py3-none-any.whl", "kernels-1.0.dist-info/"
    with zipfile.ZipFile(os.path.join(folder, name), "w") as file:
        file.writestr("kernels.py", f"print('{'gpu' if has_gpu else 'cpu'} {random.random()}')")
        file.writestr(about + "METADATA", open("PKG-INFO").read())
        file.writestr(about + "WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\n")
        file.writestr(about + "RECORD", "")
    return name
"""
os.makedirs("gpu/kernels")
with tarfile.open("gpu/kernels/kernels-1.0.tar.gz", "w:gz") as archive:
    for inside, text in {
        "PKG-INFO": "Metadata-Version: 2.2\nName: kernels\nVersion: 1.0\n",
        "backend.py": kernels_backend,
        "pyproject.toml": "[build-system]\nrequires = []\n"
        "build-backend = 'backend'\nbackend-path = ['.']\n",
    }.items():
        entry = tarfile.TarInfo(f"kernels-1.0/{inside}")
        entry.size = len(text)
        archive.addfile(entry, io.BytesIO(text.encode()))


# The indexes `pypi`, `cu126` and `cpu` have builds of torch with the requirements of the real ones.
# As there, torch does not start without the runtime of its CUDA, which is an extra of the toolkit.
def build(index, name, version, needs=(), files=None):
    stem = f"{name.replace('-', '_')}-{version}"
    metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\nProvides-Extra: cudart\n"
    metadata += "".join(f"Requires-Dist: {need}\n" for need in needs)
    about = {"METADATA": metadata, "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n"}
    about["RECORD"] = "".join(f"{path},,\n" for path in files or {})
    os.makedirs(f"{index}/{name}", exist_ok=True)
    with zipfile.ZipFile(f"{index}/{name}/{stem}-py3-none-any.whl", "w") as file:
        for path, text in about.items():
            file.writestr(f"{stem}.dist-info/{path}", text)
        for path, text in (files or {}).items():
            file.writestr(path, text)


for toolkit, runtime in [("12.6.3", "nvidia-cuda-runtime-cu12"), ("13.0.2", "nvidia-cuda-runtime")]:
    build("pypi", "cuda-toolkit", toolkit, [f"{runtime}=={toolkit}; extra == 'cudart'"])
    build("pypi", runtime, toolkit, files={f"cudart{toolkit[:2]}.py": ""})
for index, version, toolkit in [
    ("pypi", "2.10.0", "12.6.3"),
    ("pypi", "2.12.1", "13.0.2"),
    ("pypi", "2.16.0", "13.0.2"),
    ("cu126", "2.12.1+cu126", "12.6.3"),
    ("cpu", "2.16.0+cpu", None),
]:
    start = f"import cudart{toolkit[:2]}\n" if toolkit else ""
    files = {
        "torch/__init__.py": f"{start}__version__ = {version!r}\n",
        "torch/version.py": f"cuda = {toolkit and toolkit[:4]!r}\nhip = None\n",
    }
    build(index, "torch", version, [f"cuda-toolkit[cudart]=={toolkit}"] if toolkit else [], files)
