"""Reads what jobs have recorded, and holds their gates."""

import fcntl
import json


class Witnesses:
    def __init__(self, folder):
        self.folder = folder
        self.url = f"file:{folder}"
        folder.mkdir()
        (folder / "log").touch()
        (folder / "log").chmod(0o666)
        self.known, self.known_bytes = [], 0
        self.gates = {}

    def events(self, kind, job=None):
        """Each event has its position in the log as `at`."""
        with (self.folder / "log").open("rb") as log:
            log.seek(self.known_bytes)
            for line in log:
                # A job is writing this line, and the next read would return only its rest.
                if not line.endswith(b"\n"):
                    break
                self.known.append({**json.loads(line), "at": self.known_bytes})
                self.known_bytes += len(line)
        return [it for it in self.known if it["kind"] == kind and job in (None, it["job"])]

    def now(self):
        return (self.folder / "log").stat().st_size

    def have_all(self, kind, job):
        """Whether each element of a job has recorded such an event."""
        return {it["index"] for it in self.events(kind, job.name)} >= set(job.indexes)

    def prepare(self, name):
        (self.folder / f"{name}.awake").touch()
        self.gates[name] = (self.folder / f"{name}.gate").open("w")
        fcntl.flock(self.gates[name], fcntl.LOCK_EX)

    def open_gate(self, name):
        if name in self.gates:
            self.gates.pop(name).close()

    def is_awake(self, name):
        with (self.folder / f"{name}.awake").open() as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False
