"""What a user and a running job do to the files of a session. Each file has one line of text."""

import contextlib
import errno
import os

import files


def overlap(path, other):
    """Whether two paths are the same, or one is a directory above the other."""
    return f"{path}/".startswith(f"{other}/") or f"{other}/".startswith(f"{path}/")


def contents(root):
    """The text of each file, by its path. Temporary files are hidden, and are left out."""
    found = {}
    for folder, folders, names in os.walk(root):
        folders[:] = [name for name in folders if not name.startswith(".")]
        for path in (f"{folder}/{name}" for name in names if not name.startswith(".")):
            gone = (FileNotFoundError, IsADirectoryError, NotADirectoryError)
            with contextlib.suppress(*gone), open(path) as file:
                found[os.path.relpath(path, root)] = file.read()
    return found


def delete(path):
    """A download may put a file into a directory while the directory is being emptied."""
    while os.path.lexists(path):
        try:
            return files.delete(path)
        except OSError as error:
            if error.errno not in (errno.ENOTEMPTY, errno.ENOENT):
                raise


def change(root, verb, path, text):
    """`delete` removes a path, `save` replaces it by a rename, and other verbs write in place.

    A file replaces a directory with its path, and a directory replaces a file.
    """
    full = f"{root}/{path}"
    folder, name = os.path.split(full)
    if verb == "delete" or os.path.isdir(full):
        delete(full)
    if verb == "delete":
        return
    if os.path.isfile(folder):
        os.unlink(folder)
    os.makedirs(folder, exist_ok=True)
    if verb == "save":
        files.write(f"{folder}/.{name}.swp", text)
        os.rename(f"{folder}/.{name}.swp", full)
    else:
        files.write(full, text)
