"""The daemon answers each request that its OpenAPI document allows or forbids, as it describes."""

import contextlib
import os
import socket
import socketserver
import subprocess
import sys
import threading

import pytest
from mesh import SERVER, Mesh

# Without these values, a request would wait for the next change.
SETTINGS = """
[[operations]]
include-path = "/v1/changes"
parameters = { since = 0 }

[[operations]]
include-path = "/v1/events"
parameters = { wait = false }
"""


def copy(source, target):
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 16):
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


@contextlib.contextmanager
def over_tcp(path):
    """schemathesis cannot use a Unix socket."""

    class Pass(socketserver.BaseRequestHandler):
        def handle(self):
            self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with socket.socket(socket.AF_UNIX) as daemon:
                daemon.connect(str(path))
                threading.Thread(target=copy, args=(self.request, daemon), daemon=True).start()
                copy(daemon, self.request)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Pass) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_address[1]}"
        server.shutdown()


@pytest.fixture(scope="module")
def mesh():
    with Mesh.temporary() as mesh:
        mesh.add("laptop", "--gpus", "none")
        mesh.add("server", *SERVER)
        # A daemon that has just started answers 503 for a node that it may yet hear of. This
        # command asks again until the answer is final.
        assert mesh.gpuvine("run", "--node", "nobody", "true").wait() != 0
        yield mesh


def check(mesh, settings, *options):
    file = mesh.root / "schemathesis.toml"
    file.write_text(settings + SETTINGS)
    with over_tcp(mesh.root / "laptop" / "gpuvine.sock") as address:
        command = [sys.executable, "-m", "schemathesis.cli", "--config-file", file, "run"]
        command += [f"{address}/v1/openapi.json", "--seed", "1", "--phases", "coverage,fuzzing"]
        command += ["--checks", "not_a_server_error,response_schema_conformance"]
        command += ["--max-examples", os.environ.get("GPUVINE_EXAMPLES", "25")]
        command += ["--suppress-health-check", "all", "--request-timeout", "60", *options]
        done = subprocess.run(command, cwd=mesh.root, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    assert done.returncode == 0
    assert all(daemon.popen.poll() is None for daemon in mesh.daemons.values())
    assert not any("panicked" in daemon.stderr for daemon in mesh.daemons.values())


def test_answers_about_real_jobs_match_the_document(mesh):
    mesh.gpuvine("run", "--", "true").output()
    mesh.gpuvine("submit", "--gpus", "4", "--time", "1h", "--", "sleep", "600").output()
    job = mesh.gpuvine("submit", "--array", "0-3", "--", "true").output().strip()
    check(mesh, f'[parameters]\n"path.job" = "{job}"\n', "--include-method", "GET")


def test_no_request_causes_a_server_error(mesh):
    check(mesh, "", "--exclude-path", "/v1/leave", "--exclude-path", "/v1/bans")
    # This may expel the server. Requests for it then fail with 502, as they should.
    check(mesh, "", "--include-path", "/v1/bans")
