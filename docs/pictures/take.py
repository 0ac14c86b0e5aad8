"""Takes pictures of each view of the page, wide and narrow, light and dark, and of `gpuvine top`."""

import contextlib
import itertools
import shlex
from pathlib import Path

from mesh import until
from PIL import Image
from playwright.sync_api import Browser
from scene import open_scene
from web_mesh import PATIENCE, WebMesh, open_browser

ALL = Path("target/pictures")

# The pictures that the docs show, and their names there.
SHOWN = {
    "gpus-1280-light": "web",
    "job-1280-dark": "web-job",
    "compare-1280-light": "web-compare",
    "top": "top",
}

# Name: address, and an element that is there when the view is complete.
VIEWS = {
    "gpus": ("gpus", ".queue li"),
    "job": ("jobs/llama-sft", ".view:has(canvas):has(.screen div div):has(.files button)"),
    "compare": ("compare/spirals?scale=log", ".metric-plot canvas"),
    "jobs": ("jobs", "td"),
    "timeline": ("timeline", ".tenure"),
    "nodes": ("nodes", "td"),
    "node": ("nodes/birch", "canvas"),
    "usage": ("usage", ".hours"),
}

# The size of the terminal.
COLUMNS, ROWS = 150, 43

SHOW_TERMINAL = """async (text) => {
  const screen = new (await import("/screen.js")).Screen();
  screen.element.style.cssText =
    "width: max-content; height: auto; border-radius: 0; white-space: pre; font-size: 14px; line-height: 16px";
  document.querySelector("main").replaceChildren(screen.element);
  document.body.style.background = getComputedStyle(screen.element).backgroundColor;
  // tmux does not repeat a style that continues on the next line.
  let styles = "";
  const lines = text.split("\\n").map((line, id) => {
    const whole = styles + line;
    styles = (whole.match(/\\x1b\\[[\\d;]*m/g) ?? []).join("");
    return { id, stream: "stdout", text: whole };
  });
  screen.add(lines);
}"""


def take_page(browser: Browser, link: str) -> None:
    for width, theme in itertools.product((1280, 390), ("light", "dark")):
        page = browser.new_page(viewport={"width": width, "height": 800}, device_scale_factor=1.5)
        page.emulate_media(color_scheme="light" if theme == "light" else "dark")
        page.goto(link)
        page.locator(".summary").wait_for()
        for name, (address, complete) in VIEWS.items():
            page.goto(f"{link.split('#')[0]}#/{address}")
            page.locator(complete).first.wait_for()
            # The curves in the tiles come with a request of their own.
            page.wait_for_timeout(700)
            page.screenshot(path=ALL / f"{name}-{width}-{theme}.png", full_page=True)
        page.close()


def take_top(browser: Browser, link: str, lab: WebMesh) -> None:
    tmux = ["tmux", "-u", "-f", "/dev/null", "-S", lab.root / "tmux"]
    top = shlex.join([str(lab.program), "--dir", str(lab.root / "atlas"), "top"])
    # In the foreground, the server is a process of the lab and ends with it.
    lab.start([*tmux, "-D"], env={"LANG": "C.UTF-8"})
    until("tmux listens", (lab.root / "tmux").exists, PATIENCE)
    lab.start([*tmux, "new-session", "-d", "-x", COLUMNS, "-y", ROWS, f"{top}; cat"]).output()

    def capture() -> str:
        text: str = lab.start([*tmux, "capture-pane", "-e", "-N", "-p"]).output()
        return text

    until("top shows the queue", lambda: "pretrain-1b" in capture(), PATIENCE)
    page = browser.new_page(viewport={"width": 1600, "height": 1000}, device_scale_factor=1.5)
    page.goto(link)
    page.locator(".summary").wait_for()
    # The load of the GPUs comes later than the queue.
    page.wait_for_timeout(3000)
    page.evaluate(SHOW_TERMINAL, capture().removesuffix("\n"))
    page.locator(".screen span").first.wait_for()
    page.locator(".screen").screenshot(path=ALL / "top.png")


def publish(name: str) -> None:
    """With 256 colours, a picture has a third of its size."""
    picture = Image.open(ALL / f"{name}.png").convert("RGB")
    small = picture.quantize(method=Image.Quantize.MAXCOVERAGE, kmeans=2, dither=Image.Dither.NONE)
    path = Path(__file__).with_name(f"{SHOWN[name]}.png")
    small.save(path, optimize=True)
    print(path)


def main() -> None:
    ALL.mkdir(parents=True, exist_ok=True)
    with (
        (ALL / "daemons.log").open("w") as log,
        contextlib.redirect_stdout(log),
        open_scene() as lab,
        open_browser() as browser,
    ):
        link = lab.web("atlas")
        take_page(browser, link)
        take_top(browser, link, lab)
    for name in SHOWN:
        publish(name)


if __name__ == "__main__":
    main()
