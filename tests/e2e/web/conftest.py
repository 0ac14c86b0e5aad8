"""A browser tab that must stay on localhost and without errors, and the meshes that it shows."""

from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect
from web_mesh import PATIENCE, WebMesh, open_browser

expect.set_options(timeout=PATIENCE * 1000)


@pytest.fixture(scope="session")
def browser():
    with open_browser() as browser:
        yield browser


@pytest.fixture
def page(browser):
    context = browser.new_context(viewport={"width": 1280, "height": 800})
    context.set_default_timeout(PATIENCE * 1000)
    errors, urls = [], []

    def on_console(message):
        # The browser also logs each error of the API, which the page shows to its user.
        is_of_api = urlsplit(message.location["url"]).path.startswith(("/v1/", "/web/"))
        if message.type in ("error", "warning") and not is_of_api:
            errors.append(message.text)

    context.on("console", on_console)
    context.on("weberror", lambda error: errors.append(str(error.error)))
    context.on("request", lambda request: urls.append(request.url.removeprefix("blob:")))
    yield context.new_page()
    context.close()
    assert errors == []
    assert {urlsplit(url).hostname for url in urls} == {"localhost"}


@pytest.fixture
def lab():
    """A mesh for one test, without nodes."""
    with WebMesh.temporary() as lab:
        yield lab


@pytest.fixture(scope="session")
def shared():
    """A mesh that tests do not damage: ada's `server` with GPUs, and bob's `desk`."""
    with WebMesh.temporary() as lab:
        lab.join("server", "ada", "--gpus", "sim:8xA100-80G")
        lab.join("desk", "bob", "--gpus", "none")
        yield lab
