"""Stands in for the client of Hugging Face. The Hub is the folder `hub` in the home directory.

It has the files of each revision in `KINDs/ORG/NAME/REVISION`.
"""

import hashlib
import os
import shutil
from fnmatch import fnmatchcase
from pathlib import Path
from types import SimpleNamespace

HUB = Path.home() / "hub"
constants = SimpleNamespace(HF_HUB_CACHE=Path.home() / "cache")


class RepositoryNotFoundError(Exception):
    pass


class RevisionNotFoundError(Exception):
    pass


def commit_of(folder):
    return hashlib.sha1(folder.name.encode()).hexdigest()


def find(repo_id, repo_type, revision, token):
    if "HF_HUB_OFFLINE" in os.environ:
        raise ConnectionError("offline")
    repository = HUB / f"{repo_type}s" / repo_id
    if not repository.exists() or repo_id.startswith("private/") and token is False:
        raise RepositoryNotFoundError
    for folder in repository.iterdir():
        if revision.replace("/", "+") in (folder.name, commit_of(folder)):
            return folder
    raise RevisionNotFoundError


def repo_info(timeout, **place):
    return SimpleNamespace(sha=commit_of(find(**place)), gated=False)


def list_repo_tree(recursive, **place):
    folder = find(**place)
    for file in filter(Path.is_file, folder.rglob("*")):
        size = 2**60 if file.suffix == ".huge" else file.stat().st_size
        yield SimpleNamespace(path=str(file.relative_to(folder)), size=size, blob_id="0", lfs=None)


def snapshot_download(allow_patterns, ignore_patterns, local_files_only, **place):
    if local_files_only:
        return
    name = f"{place['repo_type']}s/{place['repo_id']}".replace("/", "--")
    snapshot = constants.HF_HUB_CACHE / name / "snapshots" / place["revision"]
    for file in (it.path for it in list_repo_tree(True, **place)):
        is_ignored = any(fnmatchcase(file, it) for it in ignore_patterns)
        if fnmatchcase(file, allow_patterns) and not is_ignored:
            (snapshot / file).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(find(**place) / file, snapshot / file)
