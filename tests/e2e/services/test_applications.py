"""Web applications work in Chromium through `connect` and `--listen`, as they do directly."""

import sys

import pytest
from playwright.sync_api import expect
from serving_mesh import PATIENCE, chromium

GRADIO = """
import os, gradio
page = gradio.Interface(lambda name: f"Hello {name}", "text", "text", flagging_mode="never")
page.launch(server_port=int(os.environ["PORT"]), auth=("bob", "secret"))
"""

STREAMLIT = """
import streamlit
if file := streamlit.file_uploader("notes"):
    streamlit.write(f"got {file.read().decode()}")
"""

FASTAPI = """
from fastapi import Cookie, FastAPI, Request
from fastapi.responses import HTMLResponse, RedirectResponse
app = FastAPI()

@app.get("/")
def home(request: Request, session: str = Cookie(None)):
    return f"Hello {session}" if session else RedirectResponse(request.url_for("form"))

@app.get("/login")
def form(request: Request):
    return HTMLResponse(f'<form method=post action="{request.url_for("log_in")}"><button>Log in')

@app.post("/login")
def log_in(request: Request):
    response = RedirectResponse(request.url_for("home"), 303)
    response.set_cookie("session", "bob", httponly=True)
    return response
"""


def use_gradio(page, _):
    page.get_by_role("textbox").first.fill("bob")
    page.locator("input[type=password]").fill("secret")
    page.get_by_role("button", name="Login").click()
    page.get_by_role("textbox", name="name", exact=True).fill("Bob")
    page.get_by_role("button", name="Submit").click()
    expect(page.get_by_label("output")).to_have_value("Hello Bob")


def use_streamlit(page, _):
    file = {"name": "notes.txt", "mimeType": "text/plain", "buffer": b"my notes"}
    page.locator("input[type=file]").set_input_files(file)
    expect(page.get_by_text("got my notes")).to_be_visible()


def use_mlflow(page, way):
    create = """name => fetch("ajax-api/2.0/mlflow/experiments/create", {
        method: "POST", headers: {"Content-Type": "application/json"}, body: JSON.stringify({name})
    }).then(answer => answer.status)"""
    assert page.evaluate(create, f"made through {way}") == 200
    page.reload()
    expect(page.get_by_text(f"made through {way}").first).to_be_visible()


def use_fastapi(page, _):
    page.get_by_role("button", name="Log in").click()
    expect(page.get_by_text("Hello bob")).to_be_visible()


APPLICATIONS = {
    "gradio": (GRADIO, "app.py", use_gradio),
    "streamlit": (
        STREAMLIT,
        (
            "-m streamlit run app.py --server.address 127.0.0.1 --server.port {port} "
            "--server.headless true --browser.gatherUsageStats false"
        ),
        use_streamlit,
    ),
    "mlflow": ("", "-m mlflow server --workers 1 --port {port}", use_mlflow),
    "fastapi": (FASTAPI, "-m uvicorn app:app --port {port}", use_fastapi),
}

OFFLINE = [
    "GRADIO_ANALYTICS_ENABLED=0",
    "DO_NOT_TRACK=true",
    "MLFLOW_SERVER_ENABLE_JOB_EXECUTION=0",
]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", APPLICATIONS)
def test_an_application_of_another_user_works(lab, name):
    program, words, use = APPLICATIONS[name]
    (lab.root / "project/app.py").write_text(program)
    options = ["-G0", "-J", name, "--allow=bob", *(f"--env={it}" for it in OFFLINE)]
    lab.typed("ada", "serve", *options, "--", sys.executable, *words.split()).output()
    key = lab.json("bob", "services", "add-key", "browser", "--service", name)["key"]
    ways = {
        "connect": (f"localhost:{lab.connect('bob', name)}", None),
        "listen": (
            f"lab.test:{lab.connect('bob', name, '--listen', '127.0.0.1:0')}",
            {"username": "", "password": key},
        ),
    }
    expect.set_options(timeout=PATIENCE * 1000)
    with chromium() as browser:
        for way, (address, login) in ways.items():
            page = browser.new_page(http_credentials=login)
            page.set_default_timeout(PATIENCE * 1000)
            page.goto(f"http://{address}")
            use(page, way)
            page.close()
