"""Released daemons never depend on a temporary node."""

import contextlib
import os
import secrets
from pathlib import Path

import pytest
from mesh import Mesh, until
from mixed_mesh import GPUS, PATIENCE

pytestmark = pytest.mark.released_since_0_3

NEW, POD = "server-new", "pod"


def files_with(folder, text):
    """The daemon removes the folders of ended tasks during the search."""
    found = []
    for parent, _, names in os.walk(folder):
        for file in (Path(parent, name) for name in names):
            with contextlib.suppress(FileNotFoundError):
                if file.is_file() and text.encode() in file.read_bytes():
                    found.append(file)
    return found


def test_a_temporary_node_is_never_a_holder_a_home_or_the_controller(lab):
    lab.updated |= {NEW, POD}
    lab.add(NEW, user=None)
    ticket = lab.run(NEW, "invite", "--temporary").strip()
    for node in ["server-old", "laptop-old"]:
        lab.add(node, user=None)
    Mesh.up(lab, POD, "--gpus", GPUS, "--join", ticket)
    assert lab.run(NEW, "run", "--node", POD, "printenv", "GPUVINE_NODE") == f"{POD}\n"

    # With two servers, a third one would get a copy of each job.
    token = secrets.token_hex()
    held = ["submit", "--hold", "--no-upload", "-e", f"HF_TOKEN={token}", "true"]
    jobs = {lab.run(node, *held).strip(): node for node in ["server-old", "laptop-old"] * 4}
    assert POD not in {job["home"] for job in lab.view("laptop-old", "jobs")}

    # The temporary node is older than each server after its restart.
    for server in [NEW, "server-old"]:
        lab.run(server, "leave")
        lab.daemons[server].popen.wait(PATIENCE)
        lab.env["GPUVINE_ALWAYS_ON"] = "true"
        Mesh.up(lab, server, "--gpus", GPUS)

    def controllers():
        return {it["name"] for it in lab.view("laptop-old", "nodes") if it["controller"]}

    until("the mesh has a controller", controllers, PATIENCE)
    assert POD not in controllers()

    # A released server drops a release that comes before it has heard of the job's new home.
    def homes(node):
        return {(job["id"], job["home"]) for job in lab.view(node, "jobs")}

    def knows_homes():
        claimed = {job for job, home in homes(NEW) if home == NEW}
        return not any((job, "server-old") in homes("server-old") for job in claimed)

    until("both servers name the same homes", knows_homes, PATIENCE)
    for job, node in jobs.items():
        lab.run(node, "release", job)
        lab.run(node, "wait", job)
    assert files_with(lab.root / "server-old", token) or files_with(lab.root / NEW, token)
    assert not files_with(lab.root / POD, token)
