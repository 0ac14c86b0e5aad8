"""The files and commands of docs/guides give the output that the guides show."""

import json
import re
import socket

import pytest
from laptop import Laptop
from mesh import Process, until
from pages import ROOT, Cell, Command, Edit, steps
from playwright.sync_api import Page, expect
from web_mesh import open_browser

GUIDES = ROOT / "docs/guides"
# The notebooks have a test of their own below, and the guide on nodes needs several servers.
TERMINAL_GUIDES = sorted({page.stem for page in GUIDES.glob("*.md")} - {"nodes", "notebooks"})
# Seconds that a step in JupyterLab may take.
PATIENCE = 180
# By default, JupyterLab looks for extensions, news and updates on the internet.
OFFLINE = (
    " --LabApp.extension_manager=readonly --LabApp.news_url=None"
    " --LabApp.check_for_updates_class=jupyterlab.NeverCheckForUpdate"
)


@pytest.mark.parametrize("name", TERMINAL_GUIDES)
def test_a_guide_prints_what_it_shows(laptop: Laptop, name: str) -> None:
    guide = list(steps(GUIDES / f"{name}.md"))
    assert guide
    for step in guide:
        laptop.follow(step)


def start_jupyter(laptop: Laptop, command: Command) -> tuple[Process, str]:
    """Returns the command's process, and the link that leads through the mesh."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = str(listener.getsockname()[1])
    process = laptop.start(command.line.replace("8888", port) + OFFLINE)
    printed = process.until_printed("Use Control-C").until_printed("in the job").stdout
    # Both nodes are on this machine, so the job has the port that the laptop would take.
    local = re.search(r"gpuvine: http://localhost:(\d+)", printed)[1]
    assert local != port
    ours = [it for it in re.findall(r"gpuvine: .*\n", printed) if "is in use" not in it]
    shown = Command(command.line, command.shown.replace("...\n", ""))
    laptop.check(shown, re.sub(rf"\b({port}|{local})\b", "8888", "".join(ours)))
    token = re.search(r"\?token=\w+", printed)[0]
    return process, f"http://localhost:{local}/lab{token}"


def create_notebook(page: Page, link: str) -> None:
    page.set_default_timeout(PATIENCE * 1000)
    page.goto(link)
    page.locator('.jp-LauncherCard[data-category="Notebook"]').first.click()
    page.locator('.jp-Notebook-ExecutionIndicator[data-status="idle"]').wait_for()
    page.get_by_text("| Idle").wait_for()


def run_cell(page: Page, cell: Cell) -> None:
    cells = page.locator(".jp-Notebook .jp-CodeCell")
    last = cells.nth(cells.count() - 1)
    last.locator(".cm-content").click()
    page.keyboard.insert_text(cell.code)
    page.keyboard.press("Shift+Enter")
    expect(last.locator(".jp-OutputArea-output")).to_have_text(cell.shown, timeout=PATIENCE * 1000)


def save_notebook(page: Page, laptop: Laptop, cells: list[Cell]) -> None:
    """Waits until the laptop has the notebook with the values of all cells."""
    page.keyboard.press("Control+s")
    page.locator(".jp-Dialog input:not([type=checkbox])").fill("first.ipynb")
    page.locator(".jp-Dialog .jp-mod-accept").click()
    path = laptop.directory / "first.ipynb"

    def has_arrived() -> bool:
        saved = json.loads(path.read_text())["cells"] if path.exists() else []
        values = [it["data"]["text/plain"] for cell in saved for it in cell["outputs"]]
        return values == [[cell.shown] for cell in cells]

    until("the notebook is on the laptop", has_arrived, PATIENCE)


def edit_module(laptop: Laptop, edit: Edit) -> None:
    laptop.follow(edit)

    def has_arrived() -> bool:
        return edit.new in laptop.run(f"gpuvine cp lab:{edit.name} -")

    until("the job has the edit", has_arrived, PATIENCE)


def test_jupyterlab_uses_an_edit_and_its_notebook_comes_back(laptop: Laptop) -> None:
    guide = list(steps(GUIDES / "notebooks.md"))
    cells = [step for step in guide if isinstance(step, Cell)]
    with open_browser() as browser:
        page = browser.new_page()
        for step in guide:
            match step:
                case Command(line) if "jupyter lab" in line:
                    jupyter, link = start_jupyter(laptop, step)
                    create_notebook(page, link)
                case Cell():
                    run_cell(page, step)
                case Edit():
                    edit_module(laptop, step)
                case _:
                    laptop.follow(step)
            if step is cells[-1]:
                save_notebook(page, laptop, cells)
    jupyter.wait()
    assert list(laptop.directory.glob("*.job-*")) == [], jupyter
