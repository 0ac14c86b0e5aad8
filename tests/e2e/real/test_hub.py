"""`--data hf://` with transformers, datasets and their client, against a Hub on 127.0.0.1."""

import os
import subprocess
import sys
import threading

import pytest
from hub_server import TOKEN, Hub
from mesh import SERVER, Mesh
from sides import PATH

# Runs the words after it in a namespace that has only its own loopback.
NO_NETWORK = [
    *("unshare", "--net"),
    *(() if os.getuid() == 0 else ("--map-current-user", "--keep-caps")),
    *("sh", "-c", 'PATH=$PATH:/usr/sbin ip link set lo up && exec "$@"', "sh"),
]

MAKE_MODEL = """
import sys, tokenizers, transformers
words = tokenizers.Tokenizer(tokenizers.models.WordLevel({"?": 0, "a": 1, "b": 2}, "?"))
words.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
transformers.PreTrainedTokenizerFast(tokenizer_object=words).save_pretrained(sys.argv[1])
sizes = dict(hidden_size=4, intermediate_size=4, num_attention_heads=1, num_hidden_layers=1)
transformers.BertModel(transformers.BertConfig(vocab_size=3, **sizes)).save_pretrained(sys.argv[1])
"""

# Prints the tokens of a text, and the shape of what the model makes of them.
LOAD_MODELS = """
from transformers import AutoModel, AutoTokenizer
for name in {names}:
    tokens = AutoTokenizer.from_pretrained(name)("b a", return_tensors="pt").input_ids
    print(tokens.tolist(), *AutoModel.from_pretrained(name)(tokens).last_hidden_state.shape)
"""
LOADED = "[[2, 1]] 1 2 4\n"

LOAD_ROWS = """
from datasets import load_dataset
for language in ("en", "de"):
    print(*load_dataset("private/rows", language, split="train")["word"])
"""

# With configurations in its card, `load_dataset` does not notice that a data set's files change.
CARD = b"""---
configs:
- config_name: en
  data_files: en/*.csv
- config_name: de
  data_files: de/*.csv
---
"""


def rows(english, german):
    return {"README.md": CARD, "en/a.csv": b"word\n" + english, "de/a.csv": b"word\n" + german}


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    folder = tmp_path_factory.mktemp("model")
    subprocess.run([sys.executable, "-c", MAKE_MODEL, folder], check=True)
    return {file.name: file.read_bytes() for file in folder.iterdir()}


@pytest.fixture
def hub():
    with Hub() as hub:
        threading.Thread(target=hub.serve_forever).start()
        yield hub
        hub.shutdown()


class User:
    """Has the token. Jobs know the address of the Hub, but not the token."""

    def __init__(self, mesh, hub):
        self.mesh = mesh
        self.project = mesh.root / "project"
        self.project.mkdir()
        self.variables = {
            "HF_ENDPOINT": hub.address,
            "HF_HUB_DISABLE_TELEMETRY": "1",
            "HF_UPDATE_DOWNLOAD_COUNTS": "0",
            "no_proxy": "127.0.0.1",
            "PATH": PATH,
        }

    def start(self, verb, options, code="", token=TOKEN, before=()):
        variables = [f"--env={name}={value}" for name, value in self.variables.items()]
        words = [verb, *variables, *options.split(), "--", "python", "-c", code]
        command = [*before, *self.mesh.command("laptop", *words)]
        return self.mesh.start(command, self.project, {**self.variables, "HF_TOKEN": token})

    def run(self, options, code, **how):
        return self.start("run", options, code, **how).output()

    def refused(self, options, **how):
        process = self.start("run", options, **how)
        assert process.wait() == 2, process
        return process.stderr


@pytest.fixture
def user(mesh, hub):
    return User(mesh, hub)


def test_gated_and_private_models_load_without_the_token_and_after_a_new_commit(hub, user, model):
    names = ["gated/bert", "private/bert"]
    for name in names:
        hub.push(f"models/{name}", {**model, "consolidated.safetensors": b"twin"})
    assert "it is gated: accept its terms" in user.refused("--data hf://gated/bert", token="")
    assert "if it is private, log in" in user.refused("--data hf://private/bert", token="")

    options = "--hold --data hf://gated/bert --data hf://private/bert"
    job = user.start("submit", options, LOAD_MODELS.format(names=names)).output().strip()
    assert sorted(hub.downloads) == sorted([*model, *model])
    for name in names:
        hub.push(f"models/{name}", {**model, "README.md": b"new"})
    hub.requests.clear()
    user.mesh.gpuvine("release", job).output()
    assert user.mesh.gpuvine("logs", "--follow", "--stdout", job).output() == 2 * LOADED
    # Only the node has asked, and has stopped at the first refusal.
    assert len(hub.requests) == 1

    # Of the new commit, the cache lacks only one file.
    submitted = user.start("submit", options)
    submitted.output()
    assert "hf://gated/bert: downloading 3 B" in submitted.stderr


@pytest.mark.quick
def test_a_job_with_one_model_loads_another_from_the_hub(hub, user, model):
    names = ["public/sent", "public/other"]
    for name in names:
        hub.push(f"models/{name}", model)
    assert user.run("--data hf://public/sent", LOAD_MODELS.format(names=names)) == 2 * LOADED
    assert hub.downloads.count("model.safetensors") == 2


@pytest.mark.quick
def test_a_model_and_a_data_set_load_without_any_network(hub, model):
    hub.push("models/private/bert", model, "v1")
    hub.push("datasets/private/rows", rows(b"one", b"eins"))
    options = "--data hf://private/bert@v1 --data hf://datasets/private/rows"
    interfaces = "import socket; print(*(name for _, name in socket.if_nameindex()))"
    code = interfaces + LOAD_MODELS.format(names=["private/bert"]) + LOAD_ROWS
    with Mesh.temporary(parent=None) as mesh:
        mesh.add("laptop", *SERVER, before=NO_NETWORK)
        user = User(mesh, hub)
        assert user.run(options, code) == f"lo\n{LOADED}one\neins\n"
        # The command has no network either.
        assert user.run("--data hf://private/rows", LOAD_ROWS, before=NO_NETWORK) == "one\neins\n"
        told = user.refused("--data hf://private/other", before=NO_NETWORK)
        assert "it is not in your cache, and the Hub does not answer" in told

        cached = next((mesh.root / "home").glob(".cache/huggingface/hub/*/snapshots/*/de/a.csv"))
        cached.unlink()
        assert "incomplete" in user.refused("--data hf://private/rows", before=NO_NETWORK)


def test_load_dataset_returns_the_revision_that_the_job_names(hub, user):
    hub.push("datasets/private/rows", rows(b"one", b"eins"), "v1")
    hub.push("datasets/private/rows", rows(b"two", b"zwei"))
    assert user.run("--data hf://datasets/private/rows@v1", LOAD_ROWS) == "one\neins\n"
    assert user.run("--data hf://datasets/private/rows", LOAD_ROWS) == "two\nzwei\n"
    one_language = "import datasets as d; print(*d.load_dataset('private/rows')['train']['word'])"
    assert user.run("--data hf://datasets/private/rows/de", one_language) == "zwei\n"


def test_one_file_of_a_gguf_repository_is_fetched_and_sent(hub, user):
    names = ["chat-Q2_K.gguf", "chat-Q4_K_M.gguf", "chat-Q8_0.gguf", "chat-f16.gguf"]
    hub.push("models/gated/chat", {name: name.encode() for name in names})
    told = user.refused("--data hf://gated/chat/other.gguf")
    assert all(f"--data hf://gated/chat/{name} (" in told for name in names)
    assert hub.downloads == []
    code = """
import os, huggingface_hub
print(*os.listdir("gated/chat"))
print(open(huggingface_hub.hf_hub_download("gated/chat", os.listdir("gated/chat")[0])).read())
"""
    for name in names[:2]:
        assert user.run(f"--data hf://gated/chat/{name}", code) == f"{name}\n{name}\n"
    assert hub.downloads == names[:2]


def test_a_project_gets_no_large_download_and_no_token_by_itself(hub, user):
    for name in ("public/large", "gated/large", "private/large"):
        hub.push(f"models/{name}", {"model.safetensors": bytes(2000)})
    options = user.project / "gpuvine.toml"
    for name in ("gated/large", "private/large"):
        options.write_text(f"data = 'hf://{name}'")
        assert "a project can name only public repositories" in user.refused("")
    options.write_text("data = 'hf://public/large'")
    explained = user.start("run", "--explain")
    explained.output()
    assert "a submission would download 2.0 kB" in explained.stderr
    assert "the project names hf://public/large, which is 2.0 kB" in user.refused(
        "--upload-max 1kB"
    )
    assert hub.downloads == []
    user.run("--upload-max 1kB --data hf://public/large", "")
    assert hub.downloads == ["model.safetensors"]
