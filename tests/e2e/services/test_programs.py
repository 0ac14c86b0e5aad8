"""The commands of docs/jobs/services.md, with llama-server, Ollama, openai, PostgreSQL and Optuna."""

import contextlib
import fcntl
import json
import os
import re
import shutil
from pathlib import Path

import pytest
from mesh import LAPTOP
from serving_mesh import TOOLS, call, free_port, need

PAGE = (Path(__file__).parents[3] / "docs/jobs/services.md").read_text()
POSTGRES = [*Path("/usr/lib/postgresql").glob("*/bin")][:1]
MODEL = TOOLS / "smol.gguf"
LLAMA, OLLAMA = TOOLS / "llama/bin", TOOLS / "ollama/bin"


def need_model(lab):
    with (TOOLS / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not MODEL.exists() or not OLLAMA.exists():
            install_model(lab)


def install_model(lab):
    """Ollama converts the model without PyTorch."""
    need(shutil.which("micromamba"), "micromamba")
    work = lab.root / "convert"
    env = {**os.environ, "OLLAMA_HOST": f"127.0.0.1:{free_port()}", "OLLAMA_NO_CLOUD": "1"}
    work.mkdir()

    def run(*command):
        return lab.start(command, work, env).output()

    # In one environment, Ollama would load the libggml of llama.cpp, and crash.
    for programs, package in [(LLAMA, "llama.cpp=*=cpu*"), (OLLAMA, "ollama=*=cpu*")]:
        run("micromamba", "create", "-qy", "-p", programs.parent, "-c", "conda-forge", package)
    files = ["config.json", "model.safetensors", "tokenizer.json", "tokenizer_config.json"]
    files += ["generation_config.json", "special_tokens_map.json", "--local-dir=smol"]
    run(TOOLS / "python/bin/hf", "download", "HuggingFaceTB/SmolLM2-135M-Instruct", *files)
    env["HOME"] = str(work)
    ollama = lab.start([OLLAMA / "ollama", "serve"], work, env).until_printed("Listening")
    (work / "Modelfile").write_text("FROM ./smol")
    run(OLLAMA / "ollama", "create", "smol")
    [weights] = re.findall(
        "^FROM (.*)", run(OLLAMA / "ollama", "show", "smol", "--modelfile"), re.MULTILINE
    )
    run(LLAMA / "llama-quantize", weights, f"{MODEL}.new", "Q8_0", "1")
    ollama.kill()
    os.rename(f"{MODEL}.new", MODEL)


class Reader:
    """Types the commands of the page. The programs that they name are installed on all machines."""

    def __init__(self, lab, first, last):
        self.lab = lab
        part = PAGE[PAGE.index(first) : PAGE.index(last)]
        self.lines = re.findall(r"^(\w+)\$ (.*)", part, re.MULTILINE)
        for text, name in re.findall(r"```\w+\n((?:#!.*\n)?# (\S+)\n[^`]*)```", part):
            (lab.root / "project" / name).write_text(text)
        (lab.root / "gpuvine").symlink_to(lab.program)
        folders = [lab.root, TOOLS / "python/bin", LLAMA, OLLAMA, *POSTGRES, lab.env["PATH"]]
        self.path = ":".join(map(str, folders))

    def start(self, user, line):
        line = re.sub("gpuvine (serve|run|submit) ", r"\g<0>-e PATH ", line)
        line = line.replace("/models/smol.gguf", f"{MODEL} -t 1 -c 512").replace("10m", "2s")
        env = {"PATH": self.path, "GPUVINE_DIR": str(self.lab.root / user)}
        return self.lab.start(["sh", "-c", line], self.lab.root / "project", env)

    def next(self):
        return self.start(*self.lines.pop(0)).output()


@pytest.mark.timeout(900)
def test_a_model_wakes_for_another_user_and_frees_its_gpu(lab):
    need_model(lab)
    lab.add("carol", *LAPTOP, user="carol")
    page = Reader(lab, "# Services", "## Recipes")
    page.next()
    lab.daemons["ada"].kill()
    lab.until_service(state="idle")
    lab.until_free()
    with contextlib.ExitStack() as stack:
        for name in (["chat"], []):
            stack.callback(lambda name=name: lab.on("bob", "connect", "--stop", *name).wait())
        address = page.next()
        assert "Paris" in page.next()
        lab.until_free()
        assert re.search("chat +ada .* smol", page.next())
        lab.on("bob", "connect", "--stop", "chat").output()
        assert lab.on("bob", "connect", "-d", "chat").output() == address
    refused = lab.on("carol", "connect", "chat")
    assert refused.wait() == 1 and "may not call" in refused.stderr
    lab.up("ada", *LAPTOP)
    lab.until_service("ada", state="idle")
    assert "listening" in page.start(*page.lines.pop(0)).until_printed("listening").stderr
    assert page.next() == "chat is stopped\n" and not page.lines


@pytest.mark.timeout(900)
def test_callers_of_ollama_can_ask_its_models_but_not_change_them(lab):
    need_model(lab)
    page = Reader(lab, "### Ollama", "### vLLM")
    (lab.root / "project/Modelfile").write_text(f"FROM {MODEL}\nPARAMETER num_thread 1")
    page.next()
    owner = f"OLLAMA_HOST=localhost:{lab.connect('ada', 'ollama')} ollama"
    page.start("ada", f"{owner} create smol").output()
    before = page.start("ada", f"{owner} list").output().split()[4:6]
    port = lab.connect("bob", "ollama")
    caller = f"OLLAMA_HOST=localhost:{port} ollama"
    assert page.start("bob", f"{caller} list").output().split()[4:6] == before
    for line in ["rm smol", "cp smol other", "create smol", "pull localhost:1/org/smol"]:
        refused = page.start("bob", f"{caller} {line}")
        assert refused.wait() == 1 and "--paths" in refused.stderr, refused
    assert page.start("ada", f"{owner} list").output().split()[4:6] == before
    lab.until_service(models=["smol:latest"])
    options = {"max_tokens": 1, "messages": [{"role": "user", "content": "Hello"}]}
    question = json.dumps({"model": "smol", **options})
    status, answer = call(lab.connect("bob"), "/v1/chat/completions", question)
    assert status == 200 and json.loads(answer)["choices"], answer


def test_a_sweep_on_three_nodes_has_one_study_that_outlives_restarts(large_lab):
    need(POSTGRES, "Debian's postgresql")
    lab = large_lab
    page = Reader(lab, "## Services for jobs", "## Who may call")
    serve, create, sweep, wait = page.lines

    def trials():
        query = "select value_json from trials join trial_user_attributes using (trial_id)"
        psql = f"psql -At postgresql://lab@localhost:{port}/postgres"
        rows = page.start("ada", f"{psql} -c \"{query} where state = 'COMPLETE'\"").output()
        return sorted(map(json.loads, rows.split()))

    for line in (serve, create, sweep, wait):
        page.start(*line).output()
    port = lab.connect("ada", "db")
    first = trials()
    assert len(first) == 30 and set(first) == {"n0", "n1", "n2"}
    page.start(*serve).output()
    assert trials() == first
    lab.typed("ada", "services", "stop", "db").output()
    page.start(*serve).output()
    assert trials() == first

    lock = lab.root / "project/pg/postmaster.pid"
    lab.typed("ada", "services", "stop", "db").output()
    assert not lock.exists()
    assert (lab.root / "project/pg/PG_VERSION").exists()
    page.start(*serve).output()
    assert trials() == first
