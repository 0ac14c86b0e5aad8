"""Services among the jobs."""

from urllib.request import urlopen

from playwright.sync_api import expect
from web_mesh import open_job

SERVER = "exec python3 -m http.server --bind 127.0.0.1 $PORT"


def test_an_idle_service_is_not_in_the_queue_and_its_log_follows_new_replicas(lab, page):
    lab.join("server", "ada", "--gpus", "sim:1xA100-80G")
    options = ["--no-upload", "--name=files", "--idle=5s"]
    lab.on("server", "serve", *options, "--", "sh", "-c", SERVER).output()
    open_job(page, lab.web("server"), "files")
    state = page.locator("h1 + .pill")
    expect(state).to_have_text("idle")
    expect(page.get_by_role("region", name="Details")).to_contain_text("0 of at most 1")
    assert lab.json("server", "top")["jobs_waiting"] == 0
    assert "no job waits" in lab.on("server", "top").output()
    assert "gpuvine serve " in lab.on("server", "show", "files").output()

    address = lab.on("server", "connect", "files", "--port=0").until_printed("http").stdout.strip()
    urlopen(f"{address}/?again").close()
    expect(state).to_have_text("serving 1")
    expect(page.get_by_role("region", name="stderr")).to_contain_text("GET /?again")
