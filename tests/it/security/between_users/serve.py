"""Leaves private files, listens in several ways, and prints where."""

import json
import os
import socket
import sys
import threading

files = ["/dev/shm/x", "/tmp/x", f"{os.environ['HOME']}/x", f"{sys.argv[1]}/x"]
for path in files:
    os.write(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), b"secret")


def serve(family, address):
    server = socket.socket(family)
    server.bind(address)
    server.listen()

    def answer():
        while True:
            with server.accept()[0] as client:
                client.sendall(b"secret")

    threading.Thread(target=answer).start()
    return server.getsockname()


v4, v6, unix = socket.AF_INET, socket.AF_INET6, socket.AF_UNIX
everywhere = serve(v4, ("0.0.0.0", 0))[1]
sockets = {
    "127.0.0.1": (v4, serve(v4, ("127.0.0.1", 0))),
    "::1": (v6, serve(v6, ("::1", 0))),
    "0.0.0.0": (v4, ("127.0.0.2", everywhere)),
    "mapped": (v6, ("::ffff:127.0.0.1", everywhere)),
    "abstract": (unix, serve(unix, f"\0{sys.argv[1]}").decode()),
}
print(json.dumps([files, sockets]), flush=True)
