"""The page over the simulated mesh of `testnet watch`, which is built next to gpuvine."""

import os
import re
import subprocess
from pathlib import Path

import pytest
from playwright.sync_api import expect

PIXELS = "[...document.querySelectorAll('canvas')].map((canvas) => canvas.toDataURL()).join()"


@pytest.fixture
def link():
    """A test names it before `page`, so that the page is closed before its server is."""
    testnet = Path(os.environ["GPUVINE_BIN"]).with_name("testnet")
    command = [testnet, "watch", "--nodes", "12"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        yield process.stdout.readline().strip()
        process.kill()


def expect_groups(page, *rows):
    expect(page.locator("#groups li")).to_have_text([re.compile(row) for row in rows])


def pause_at(page, seconds):
    page.locator("#time").fill(str(seconds * 1_000_000))
    expect(page.locator("#clock")).to_have_text(f"0:{seconds:02}.000")


def test_the_controller_is_killed_and_going_back_shows_it_again(link, page):
    page.goto(link)
    # One step before a kill just after the first election, no node has a controller.
    pause_at(page, 10)
    expect_groups(page, "Follow n0.*12 nodes")
    page.get_by_role("button", name="Play", exact=True).click()
    page.get_by_role("button", name="Kill the controller").click()
    expect_groups(page, "Follow n1.*11 nodes", "Killed1 node")
    expect(page.get_by_role("button", name="Restart n0")).to_be_visible()

    page.locator("#moments li", has_text="You kill n0").get_by_role("button").click()
    expect(page.locator("#moments")).not_to_contain_text("n1 becomes controller")
    page.get_by_role("button", name="Step back").click()
    expect_groups(page, "Follow n0.*12 nodes")
    page.get_by_role("button", name="Play", exact=True).click()
    expect_groups(page, "Follow n1.*11 nodes", "Killed1 node")

    page.get_by_role("link", name="Nodes").click()
    expect(page.locator("tbody tr", has_text="down")).to_contain_text("n0")


def test_the_keyboard_cuts_and_heals_the_network(link, page):
    page.goto(link)
    expect_groups(page, "12 nodes")
    page.keyboard.press("n")
    page.keyboard.press("+")
    expect_groups(page, "Follow.*6 nodes", "Follow.*6 nodes")
    page.keyboard.press("n")
    expect_groups(page, "Follow.*12 nodes")
    page.keyboard.press("j")
    page.keyboard.press("x")
    expect(page.locator("#toggle-node")).to_have_text(re.compile("Restart n[1-9]"))


def test_on_a_phone_a_node_is_chosen_and_the_slider_redraws_the_same_picture(link, page):
    page.set_viewport_size({"width": 390, "height": 800})
    page.goto(link)

    def pixels_at(seconds):
        pause_at(page, seconds)
        page.evaluate("new Promise(requestAnimationFrame)")
        return page.evaluate(PIXELS)

    first = pixels_at(10)
    assert pixels_at(30) != first
    assert pixels_at(10) == first
    assert page.evaluate("document.documentElement.scrollWidth") == 390

    picture = page.get_by_role("img", name="The nodes on a ring")
    size = picture.bounding_box()["width"]
    for x in (0.15, 0.85):
        before = page.locator("#selected").inner_text()
        picture.click(position={"x": size * x, "y": size * 0.42})
        expect(page.locator("#selected")).not_to_have_text(before)


def test_a_report_is_drawn_on_its_way_in_slow_motion(link, page):
    page.goto(link)
    page.get_by_role("button", name="20×").click()
    expect(page.locator("#caption")).to_contain_text("The report of")
    page.get_by_role("button", name="Watch a report spread").click()
    expect(page.get_by_role("button", name="1/50")).to_have_attribute("aria-pressed", "true")
    # The second canvas has only the messages. A ring around one node has fewer pixels.
    page.wait_for_function("""() => {
      const canvas = document.querySelectorAll("canvas")[1];
      const copy = new OffscreenCanvas(canvas.width, canvas.height).getContext("2d");
      copy.drawImage(canvas, 0, 0);
      const { data } = copy.getImageData(0, 0, canvas.width, canvas.height);
      return data.filter((value, at) => at % 4 === 3 && value > 150).length > 1000;
    }""")
