"""What a user does on the page."""

import csv
import re
import socket

from mesh import until
from playwright.sync_api import expect
from web_mesh import PATIENCE, open_job

# Prints a line for each of the files `one` and `two` in a folder, when it appears.
STEPS = """
printf '\\033[32mgreen\\033[0m\\n 10%%\\r100%%\\n'
for step in one two; do until [ -e "$0/$step" ]; do sleep 0.1; done; echo "step $step"; done
sleep 600
"""

MARKUP = "<img/src=x/onerror=document.title='run'><b>bold</b>"


def tab(page, name):
    page.get_by_role("navigation").get_by_role("link", name=name).click()


def test_a_job_is_followed_and_cancelled_although_the_controller_dies(lab, page):
    lab.join("hub", "ada", "--gpus", "sim:1xA100-80G", "--priority", "9")
    lab.join("server", "ada", "--gpus", "sim:2xH100-80G")
    lab.join("desk", "ada", "--gpus", "none")
    assert lab.json("desk", "status")["controller"]["name"] == "hub"
    page.goto(lab.web("desk"))
    expect(page.get_by_role("heading", level=1)).to_have_text("3 of 3 GPUs free")

    job = lab.submit("desk", "train", "--node server", "sh", "-c", STEPS, lab.root)
    page.locator(".tile", has_text="train").click()
    lines = page.locator(".screen > div > div")
    expect(lines).to_have_text(["green", "100%"])
    expect(page.locator(".command")).to_contain_text(f"sleep 600\n' {lab.root}")
    expect(lines.first.locator("span")).to_have_css("color", "rgb(69, 214, 148)")
    (lab.root / "one").touch()
    expect(lines).to_have_text(["green", "100%", "step one"])

    lab.daemons["hub"].kill()
    (lab.root / "two").touch()
    expect(lines).to_have_text(["green", "100%", "step one", "step two"])
    tab(page, "GPUs")
    expect(page.locator(".node.silent header")).to_contain_text(re.compile(r"hub.*no answer for"))
    page.locator(".tile", has_text="train").click()

    page.get_by_role("button", name="Cancel job").click()
    page.get_by_role("button", name="Keep it").click()
    assert lab.json("desk", "show", job)["state"] == "running"
    page.keyboard.press("c")
    page.get_by_role("dialog").get_by_role("button", name="Cancel job").click()
    expect(page.locator("h1 + .pill")).to_have_text("cancelled")
    assert lab.json("desk", "show", job)["state"] == "cancelled"


def test_the_page_and_a_log_continue_after_a_restart_of_the_daemon(lab, page):
    gpus = ("--gpus", "sim:1xA100-80G")
    lab.join("server", "ada", *gpus)
    job = lab.submit("server", "train", "", "sh", "-c", STEPS, lab.root)
    open_job(page, lab.web("server"), job)
    lines = page.locator(".screen > div > div")
    expect(lines).to_have_text(["green", "100%"])
    lab.on("server", "leave").output()
    expect(page.get_by_role("alert")).to_contain_text("cannot connect to the gpuvine daemon")
    (lab.root / "one").touch()
    lab.up("server", *gpus)
    expect(page.get_by_role("alert")).to_be_hidden()
    expect(lines).to_have_text(["green", "100%", "step one"])
    expect(page.locator(".notice")).to_have_count(0)


def test_markup_in_a_name_a_log_and_a_file_stays_text(shared, page):
    script = 'echo "$0"; echo "$0" >"<i>.html"; echo "$0" >plot.svg; sleep 600'
    name = f"={MARKUP}"
    job = shared.submit("desk", name, "", "sh", "-c", script, MARKUP)
    waiting = shared.submit("desk", name, "--hold", "true")

    def stays_text(locator, text):
        expect(locator.filter(has_text=text).first).to_be_visible()
        assert page.locator("main img, main i, main b:text-is('bold')").count() == 0
        assert page.title() != "run"

    page.goto(shared.web("desk"))
    stays_text(page.locator(".queue"), name)
    stays_text(page.locator(".tile"), name)
    page.locator(".tile", has_text=name).click()
    stays_text(page.locator("h1"), name)
    stays_text(page.locator(".screen"), MARKUP)
    for file in ("<i>.html", "plot.svg"):
        page.get_by_role("button", name=file).click()
        stays_text(page.locator("dialog[open] pre"), MARKUP)
        with page.expect_download() as download:
            page.get_by_role("dialog").get_by_role("button", name="Download").click()
        assert download.value.path().read_text() == f"{MARKUP}\n"
        page.keyboard.press("Escape")
    for view, part in (("Jobs", "td"), ("Timeline", ".tenure")):
        tab(page, view)
        stays_text(page.locator(part), name)

    shared.on("desk", "cancel", "--now", job, waiting).output()
    shared.on("desk", "wait", job).wait()
    tab(page, "Usage")
    page.get_by_role("button", name="Job", exact=True).click()
    stays_text(page.locator("td"), name)
    with page.expect_download() as download:
        page.get_by_role("button", name="Download CSV").click()
    lines = download.value.path().read_text().splitlines()
    rows = csv.DictReader(lines)
    assert [row["name"] for row in rows if row["job"] == job] == [f"'{name}"]
    printed = shared.on("desk", "usage", "--by", "job", "--csv").output().splitlines()
    assert lines[0] == printed[0]
    assert [it for it in lines if job in it] == [it for it in printed if job in it]


def test_a_port_of_a_job_is_forwarded_and_cannot_read_the_key(shared, page):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    server = ["/usr/bin/python3", "-um", "http.server", "--bind", "127.0.0.1", str(port)]
    job = shared.submit(
        "desk", "board", "", "sh", "-c", 'touch favicon.ico; exec "$@"', "-", *server
    )
    open_job(page, shared.web("desk"), job)
    expect(page.locator(".screen")).to_contain_text("Serving HTTP")
    page.get_by_label("Port in the job").fill(str(port))
    page.keyboard.press("Enter")
    ports = page.get_by_role("region", name="Ports")
    with page.context.expect_page() as opened:
        ports.get_by_role("link").click()
    expect(opened.value.locator("h1")).to_contain_text("Directory listing")
    assert opened.value.evaluate("[document.cookie, localStorage.length, opener]") == ["", 0, None]
    opened.value.close()
    ports.get_by_role("button", name="Close").click()
    expect(ports.get_by_role("link")).to_have_count(0)
    shared.on("desk", "cancel", "--now", job).output()


def test_a_job_of_another_user_has_no_log_and_no_cancel_button(shared, page):
    job = shared.submit("server", "private", "", "sleep", "600")
    open_job(page, shared.web("desk"), job)
    expect(page.locator("main")).to_contain_text("You may not read the log")
    expect(page.get_by_role("button", name="Cancel job")).to_have_count(0)
    shared.on("server", "cancel", "--now", job).output()


def test_an_admin_gets_the_log_of_another_user_but_no_files_and_ports(shared, page):
    job = shared.submit("desk", "bobs", "", "sh", "-c", "echo hello; sleep 600")
    open_job(page, shared.web("server"), job)
    expect(page.locator(".screen")).to_have_text("hello")
    expect(page.locator("main")).to_contain_text("Only bob can open the files")
    expect(page.get_by_role("region", name=re.compile("Files|Ports"))).to_have_count(0)
    shared.on("desk", "cancel", "--now", job).output()


def test_the_details_count_gpus_and_cancelled_elements_and_show_notifications(lab, page):
    lab.join("server", "ada", "--gpus", "sim:1xA100-80G")
    link, details = lab.web("server"), page.get_by_role("region", name="Details")
    array = lab.submit("server", "unwanted", "--array 0-4 --hold", "true")
    lab.on("server", "cancel", array).output()
    open_job(page, link, array)
    expect(details).to_contain_text("5 cancelled")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}/"
        open_job(page, link, lab.submit("server", "told", f"--notify {url}", "true"))
        expect(details).to_contain_text("1 × simulated A100 (index 0)")
        expect(details).to_contain_text(re.compile(r"start: not sent after \d.*end: not sent yet"))


def test_the_list_names_all_nodes_of_a_job(lab, page):
    for node in ("left", "right"):
        lab.join(node, "ada", "--gpus", "sim:1xA100-80G")
    lab.submit("left", "pair", "-N 2", "sleep", "600")
    page.goto(lab.web("left"))
    tab(page, "Jobs")
    expect(page.locator("tbody tr")).to_contain_text(re.compile("left, right|right, left"))


def test_a_long_log_keeps_its_last_lines_in_order(shared, page):
    script = 'echo start; until [ -e "$0/go" ]; do sleep 0.1; done; seq 20000; printf %0300d 0'
    job = shared.submit("desk", "long", "", "sh", "-c", script, shared.root)
    open_job(page, shared.web("desk"), job)
    lines = page.locator(".screen > div > div")
    expect(lines).to_have_text(["start"])
    (shared.root / "go").touch()
    expect(lines.last).to_have_text("0" * 300)
    expect(lines.last).to_be_in_viewport()
    numbers = [int(line) for line in lines.all_text_contents()[:-1]]
    assert 4000 < len(numbers) < 6000
    assert numbers == list(range(20001 - len(numbers), 20001))


def test_the_page_needs_the_link_and_removes_the_key_from_the_address(shared, page):
    link = shared.web("desk")
    page.goto(link.split("#")[0])
    expect(page.get_by_role("alert")).to_contain_text("open the link")
    page.goto(link)
    expect(page.locator(".tile")).to_have_count(8)
    assert "key" not in page.url
    page.reload()
    expect(page.locator(".tile")).to_have_count(8)


def test_the_keyboard_reaches_a_node_and_a_phone_needs_no_sideways_scrolling(shared, page):
    page.goto(shared.web("desk"))
    expect(page.locator(".tile")).to_have_count(8)
    page.keyboard.press("4")
    expect(page.locator("tbody tr")).to_have_count(2)
    page.keyboard.type("/serv a100")
    expect(page.locator("tbody tr")).to_have_count(1)
    page.keyboard.press("Enter")
    page.keyboard.press("Enter")
    expect(page.locator("h1")).to_have_text("server")
    page.keyboard.press("t")
    expect(page.locator("body")).to_have_css("background-color", "rgb(13, 16, 21)")
    page.set_viewport_size({"width": 390, "height": 800})
    for key, part in enumerate((".tile", ".card", ".lane", "td", ".card"), 1):
        page.keyboard.press(str(key))
        expect(page.locator("nav a").nth(key - 1)).to_have_attribute("aria-current", "page")
        expect(page.locator(part).first).to_be_visible()
        assert page.evaluate("document.documentElement.scrollWidth") == 390


def test_an_error_of_one_route_is_shown_and_the_rest_works(shared, page):
    error = {"error": {"code": "failed", "message": "out of order"}}
    broken = re.compile("/v1/mesh/(history|usage)|/web/jobs")
    page.route(broken, lambda route: route.fulfill(status=400, json=error))
    job = shared.submit("desk", "plain", "", "sleep", "600")
    page.goto(shared.web("desk"))
    page.locator(".tile", has_text="plain").click()
    # The curves, the log, the files and the ports.
    expect(page.locator(".notice")).to_have_text(["out of order"] * 4)
    expect(page.get_by_role("region", name="Details")).to_contain_text(job)
    for view in ("Timeline", "Usage"):
        tab(page, view)
        expect(page.locator(".notice")).to_have_text(["out of order"])
    page.unroute(broken)
    expect(page.locator(".notice")).to_have_count(0)
    shared.on("desk", "cancel", "--now", job).output()


def test_the_log_of_an_array_is_that_of_the_chosen_element(shared, page):
    job = shared.submit("desk", "sweep", "--array 3-4", "sh", "-c", "echo is $SLURM_ARRAY_TASK_ID")
    open_job(page, shared.web("desk"), job)
    expect(page.locator(".screen")).to_have_text("is 3")
    page.get_by_role("spinbutton", name="Element").fill("4")
    page.keyboard.press("Enter")
    expect(page.locator(".screen")).to_have_text("is 4")
    expect(page.locator(".notice")).to_have_count(0)


def test_a_hidden_tab_closes_its_requests_and_continues_its_log_later(shared, page):
    job = shared.submit("desk", "hidden", "", "sh", "-c", STEPS, shared.root)
    open_job(page, shared.web("desk"), job)
    lines = page.locator(".screen > div > div")
    expect(lines).to_have_text(["green", "100%"])
    # A browser without a window has no hidden tabs.
    hide = """(value) => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }"""
    with page.expect_event("requestfailed", lambda request: "/lines" in request.url):
        page.evaluate(hide, True)
    requests = []
    page.on("request", requests.append)
    (shared.root / "one").touch()
    (shared.root / "two").touch()
    until("it has printed", lambda: "two" in shared.on("desk", "logs", job).output(), PATIENCE)
    shared.on("desk", "cancel", "--now", job).output()
    shared.on("desk", "wait", job).wait()
    assert (lines.count(), requests) == (2, [])
    page.evaluate(hide, False)
    expect(lines).to_have_text(["green", "100%", "step one", "step two"])
    expect(page.locator("h1 + .pill")).to_have_text("cancelled")
