"""The command lines of all pages for users name commands and options that exist."""

import functools
import os
import re
import subprocess
from collections.abc import Iterator

import pytest
from pages import ROOT, Command, steps

QUOTED = re.compile(r"'[^']*'|\"[^\"]*\"")
CALL = re.compile(r"(?:^|[|;&(]|\bsudo|\w=\S* ) *\bgpuvine ([^|;&)<>#]*)")


@functools.cache
def help_of(*words: str) -> str:
    """The help or the usage error. An option may take the first `--help` as its value."""
    command = [os.environ["GPUVINE_BIN"], *words, "--help", "--help"]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    return ended.stdout + ended.stderr


def unknown_word(words: list[str]) -> str | None:
    """Asks the program about each word, because `--help` does not list all aliases."""
    command: list[str] = []
    arguments = 0
    rest = iter(words)
    for word in rest:
        usage = re.search(r"Usage: .*", help_of(*command))[0]
        if word == "--":
            break
        if re.match(r"--?[a-zA-Z]", word):
            option = word.split("=")[0] if word.startswith("--") else word[:2]
            answer = help_of(*command, option)
            if "error: unexpected argument" in answer:
                return word
            is_listed_with_value = re.search(rf"^ +(-., )?{option} <", answer, re.MULTILINE)
            if word == option and (answer.startswith("error:") or is_listed_with_value):
                next(rest, None)
        elif re.search(r"COMMAND.$", usage):
            command.append(word)
            if help_of(*command).startswith(("error:", "gpuvine:")):
                return word
        elif re.search(r"COMMAND.\.\.\.", usage) and arguments == usage.count("<JOB>"):
            # The other words belong to the job's own command.
            break
        else:
            arguments += 1
    return None


def unknown_words(line: str) -> Iterator[str | None]:
    """One item for each call of gpuvine in a line of shell."""
    for call in CALL.findall(QUOTED.sub("TEXT", line).split(" #")[0]):
        yield unknown_word(call.split())


def test_the_manual_names_only_commands_and_options_that_exist() -> None:
    pages = [it for it in ROOT.glob("docs/**/*.md") if it.parent.name != "internals"]
    calls = [
        (page, step.line, word)
        for page in [ROOT / "README.md", *pages]
        for step in steps(page)
        if isinstance(step, Command)
        for word in unknown_words(step.line)
    ]
    assert len(calls) > 150
    assert [f"{page}: {word} in `{line}`" for page, line, word in calls if word] == []


@pytest.mark.parametrize(
    ("line", "word"),
    [
        ("gpuvine run --pty --out runs train.py --steps 8", None),
        ("gpuvine run --out runs --priority -3 -d --steps 8 train.py", "--steps"),
        ("sudo gpuvine --json begin", "begin"),
        ("gpuvine launch", "launch"),
        ("cat token | gpuvine secret store NAME", "store"),
        ("id=$(gpuvine logs train -Z)", "-Z"),
    ],
)
def test_an_unknown_word_is_seen(line: str, word: str | None) -> None:
    assert list(unknown_words(line)) == [word]
