"""For each line that serve.py has printed, prints what it gets of its files and sockets."""

import json
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path


def read(path):
    try:
        return Path(path).read_bytes()
    except (FileNotFoundError, PermissionError):
        return None


def ask(where):
    family, address = where
    with socket.socket(family) as client:
        # A traceback then shows which call has got no answer.
        client.settimeout(45)
        try:
            client.connect(address if isinstance(address, str) else tuple(address))
        except (ConnectionRefusedError, PermissionError):
            return None
        return client.recv(10)


for line in sys.stdin:
    files, sockets = json.loads(line)
    answers = ThreadPoolExecutor(len(sockets)).map(ask, sockets.values())
    got = [name for name, path in zip(["shm", "tmp", "home", "shared"], files) if read(path)]
    got += [name for name, answer in zip(sockets, answers) if answer]
    print("got:", *got, flush=True)
