"""The page below a path of Jupyter's proxy."""

import json
import socket
import sys

import pytest
from mesh import until
from playwright.sync_api import expect
from web_mesh import PATIENCE, open_job


@pytest.mark.parametrize("host", ["localhost", "hub.localhost"])
def test_a_job_is_read_and_cancelled_through_jupyter(shared, browser, tmp_path, host):
    options = ["--ip=127.0.0.1", "--port=0", "--allow-root", "--IdentityProvider.token=secret"]
    options += ["--ServerApp.base_url=/user/ada/", "--ServerApp.allow_remote_access=True"]
    command = [sys.executable, "-m", "jupyter_server", *options]
    jupyter = shared.start(command, tmp_path, {"JUPYTER_RUNTIME_DIR": str(tmp_path)})
    jupyter.until_printed("Control-C")
    (about,) = until("Jupyter listens", lambda: list(tmp_path.glob("jpserver-*.json")), PATIENCE)
    hub = f"http://{host}:{json.loads(about.read_text())['port']}/user/ada"
    # The socket keeps its port from other programs, but lets `gpuvine web` listen on it.
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        url = f"{hub}/proxy/{port}"
        named = [] if host == "localhost" else ["--url", url]
        web = shared.on("server", "web", "--port", port, *named).until_printed("Ctrl-C")
    link = web.stdout.strip().replace(f"http://localhost:{port}", url)

    job = shared.submit("server", "proxied", "", "sh", "-c", "echo hello; sleep 600")
    with browser.new_context() as context:
        page = context.new_page()
        page.goto(f"{hub}/api/me?token=secret")
        open_job(page, link, job)
        page.reload()
        expect(page.locator(".screen")).to_have_text("hello")
        assert page.evaluate("localStorage.getItem('gpuvine-key')") is None
        page.get_by_role("button", name="Cancel job").click()
        page.get_by_role("dialog").get_by_role("button", name="Cancel job").click()
        shared.on("server", "wait", job).popen.wait(PATIENCE)
    assert shared.json("server", "show", job)["state"] == "cancelled"
    jupyter.kill()
