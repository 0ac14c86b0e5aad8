"""Turns the code blocks of a page into the steps that its reader takes."""

import re
import textwrap
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).parents[3]
BLOCK = re.compile(r'^ *```(\w*)(?: title="(.*)")?\n((?s:.*?))^ *```', re.MULTILINE)
PROMPT = re.compile(r"^[\w@-]*\$ ", re.MULTILINE)


@dataclass
class Command:
    """A command of a `console` block, and the output that the page shows."""

    line: str
    shown: str

    @property
    def exit_code(self) -> int:
        comment = re.search(r"# exits with (\d+)", self.line)
        return int(comment[1]) if comment else 0


@dataclass
class File:
    """A block whose `title` names the file to save it in."""

    name: str
    text: str


@dataclass
class Edit:
    """A `diff` block whose `title` names the file to change."""

    name: str
    old: str
    new: str


@dataclass
class Cell:
    """An `ipython` block: a cell of a notebook, and its value."""

    code: str
    shown: str


Step = Command | File | Edit | Cell


def lines_after(prefix: str, text: str) -> str:
    return "\n".join(re.findall(f"^(?:{prefix})(.*)", text, re.MULTILINE))


def steps(page: str | Path) -> Iterator[Step]:
    for language, title, indented in BLOCK.findall((ROOT / page).read_text()):
        text = textwrap.dedent(indented)
        if language == "console":
            for part in PROMPT.split(text.replace("\\\n", ""))[1:]:
                yield Command(*part.split("\n", 1))
        elif language == "ipython":
            code = lines_after(r"In \[\d+\]: | +\.\.\.: ", text)
            yield Cell(code, lines_after(r"Out\[\d+\]: ", text))
        elif language == "diff":
            yield Edit(title, lines_after("-", text), lines_after(r"\+", text))
        elif title:
            yield File(title, text)
