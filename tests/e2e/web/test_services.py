"""Services in their own view, and among the jobs."""

import re
import socket
from urllib.parse import urlsplit
from urllib.request import urlopen

from mesh import until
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
    expect(page.get_by_role("region", name="output")).to_contain_text("GET /?again")


def serve(lab, node, *options):
    """Starts a service that never answers a request for `/pipe`."""
    lab.on(
        node, "serve", "--no-upload", *options, "--", "sh", "-c", f"mkfifo pipe; {SERVER}"
    ).output()


def row(card, name):
    return card.locator(f"dt:text-is('{name}') + dd")


def test_a_caller_sees_the_address_replicas_requests_and_waiting_time(lab, page):
    lab.join("server", "ada", "--gpus", "sim:1xA100-80G")
    lab.join("desk", "bob", "--gpus", "none")
    page.goto(lab.web("desk"))
    page.get_by_role("link", name="Services").click()
    expect(page.get_by_text("There are no services")).to_be_visible()
    serve(lab, "server", "--name=chat", "--idle=1s", "--allow=bob", "--model=<b>smol", "--paths=/")
    serve(lab, "server", "--name=private", "--gpus=0", "--model=secret")
    chat = page.get_by_role("region", name="ada/chat")
    private = page.get_by_role("region", name="ada/private")
    expect(private.locator(".pill")).to_have_text("ready")
    expect(private).to_contain_text("you may not call it")
    expect(private.locator("dt")).to_have_text(["Replicas", "Nodes", "Requests"])
    expect(chat.locator(".pill")).to_have_text("idle")
    expect(row(chat, "Address")).to_have_text("run gpuvine connect ada/chat")
    expect(row(chat, "Models")).to_have_text("<b>smol")

    address = lab.on("desk", "connect", "chat", "-d").output().strip()
    of_models = lab.on("desk", "connect", "-d").output().strip()
    expect(row(chat, "Address")).to_have_text(address)
    expect(row(chat, "Models")).to_have_text(f"<b>smol at {of_models}")

    lab.submit("server", "training", "", "sleep", "infinity")
    until("the job has the GPU", lambda: lab.json("server", "show", "training")["started"])
    # A caller repeats its question to the home after 10 s, which must not restart the time.
    long_wait = re.compile(r"^(1[1-9]|[2-5]\d)\.\ds$|^\dm$")
    with socket.create_connection(("127.0.0.1", urlsplit(address).port)) as caller:
        caller.sendall(b"GET /pipe HTTP/1.1\r\nHost: localhost\r\n\r\n")
        expect(row(chat, "Requests")).to_have_text("0 open, 1 waiting")
        expect(row(chat, "Replicas")).to_contain_text("0 ready, 1 wanted")
        expect(row(chat, "Waiting for")).to_have_text(long_wait)
        lab.on("server", "cancel", "training").output()
        expect(row(chat, "Requests")).to_have_text("1 open, 0 waiting")
        expect(row(chat, "Replicas")).to_contain_text("1 ready, 1 wanted")
        expect(row(chat, "Last wait")).to_have_text(long_wait)

    lab.on("desk", "connect", "chat", "--stop").output()
    expect(row(chat, "Address")).to_have_text("run gpuvine connect ada/chat")
    page.get_by_label("Filter").fill("smol")
    expect(page.get_by_role("heading")).to_have_text(["ada/chat"])
    page.set_viewport_size({"width": 390, "height": 800})
    assert page.evaluate("document.documentElement.scrollWidth") == 390
    chat.get_by_role("link", name="Job").click()
    expect(page.locator("h1")).to_have_text("chat")


def test_an_exposed_service_of_an_old_home_has_a_warning_and_fewer_numbers(lab, page):
    lab.join("server", "ada", "--gpus", "none")
    serve(lab, "server", "--name=files", "--gpus=0")
    # Tests listen only on 127.0.0.1, so this test changes the answer instead.
    [service] = lab.json("server", "services")
    service |= {"exposed": True, "reason": "the program listens on all addresses"}
    service |= {"connections": 3, "connections_waiting": None, "replicas_wanted": None}
    page.route("**/web/services", lambda route: route.fulfill(json=[service]))
    page.goto(lab.web("server"))
    page.get_by_role("link", name="Services").click()
    expect(page.locator(".notice")).to_have_text(service["reason"])
    expect(row(page, "Replicas")).to_have_text("1 ready · at most 1")
    expect(row(page, "Requests")).to_have_text("3 open or waiting")
