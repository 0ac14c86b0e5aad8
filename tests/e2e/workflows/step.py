"""One step of a generated workflow. Its arguments are actions: `append:work/f1:text`."""

import os
import shutil
import sqlite3
import sys
from pathlib import Path

INDEX = os.environ.get("SLURM_ARRAY_TASK_ID", "")


def create(path, text):
    if path.is_dir():
        shutil.rmtree(path)
    path.write_text(text * (1 + 900 * text.endswith("0")))


def fill(path, text):
    if path.is_file():
        path.unlink()
    (path / "empty").mkdir(parents=True, exist_ok=True)
    (path / text).write_text(text)


def append(path, text):
    with (path / "log" if path.is_dir() else path).open("a") as file:
        file.write(f"{text} {INDEX}\n")


def delete(path, _):
    if path.is_dir():
        shutil.rmtree(path)
    path.unlink(missing_ok=True)


def clear(path, _):
    for inside in path.glob("*"):
        delete(inside, None)


def rename(path, other):
    if path.exists():
        delete(Path(other), None)
        path.rename(other)


def chmod(path, mode):
    if path.is_file():
        path.chmod(int(mode, 8))


def connect(path):
    database = sqlite3.connect(path, timeout=60, isolation_level=None)
    while path.stem == "wal":
        # SQLite does not wait for the lock of this statement.
        try:
            database.execute("pragma journal_mode = wal")
            break
        except sqlite3.OperationalError:
            pass
    database.execute("create table if not exists rows (text)")
    return database


def insert(path, text):
    database = connect(path)
    for row in range(3):
        database.execute("insert into rows values (?)", [f"{text} {INDEX} {row} " * 90])
    return database


def describe(path):
    """What is at a path. The order in which parallel steps have written does not count."""
    if path.is_dir():
        files = [it for it in path.iterdir() if not it.name.endswith(("-wal", "-shm"))]
        return {it.name: describe(it) for it in sorted(files)}
    if not path.exists():
        return None
    if path.suffix == ".db":
        database = connect(path)
        assert database.execute("pragma integrity_check").fetchall() == [("ok",)]
        rows = sorted(text[:12] for (text,) in database.execute("select * from rows"))
        database.close()
        return rows
    lines = path.read_text(errors="replace").splitlines()
    return oct(path.stat().st_mode), sorted((line[:300], len(line)) for line in lines)


def read(path, other):
    found = [describe(it) for it in sorted(path.parent.glob(f"{path.name}*")) if "-" not in it.name]
    create(Path(other), str([it for it in found if it]))


if __name__ == "__main__":
    still_open = []
    for action in sys.argv[1:]:
        name, path, value = action.replace("%", INDEX).split(":")
        for folder in {Path(path).parent, Path(value).parent}:
            folder.mkdir(exist_ok=True)
        still_open.append(globals()[name](Path(path), value))
    if len(sys.argv) % 2:
        # As after a crash, the last rows of a database stay in its log.
        os._exit(0)
