"""Finds the differences between two records of one plan."""

import json
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from plans import Plan

Record = list[dict[str, Any]]

# A line may take so many seconds longer than with the released program.
DELAY_MAX = 25
# What differs between two runs of one program.
VARYING = {
    r"\b[0-9a-f]{16}\b|\b[0-9A-Za-z]{40,}\b|GPU-[\w-]+": "ID",
    r"\bserver\d": "SERVER",
    r"\b[0-9a-hjkmnp-tv-z]{12}\b|(?<=\.job-)\w+": "ID",
    r"\d{4}-\d\d-\d\d[T ][\d:.]+Z?|(\b\d+(\.\d+)? ?(ms|s|m|h|d)\b ?)+": "TIME",
    r"\b[\d.]+ [kMG]B\b": "SIZE",
    r"\b0\.\d\.\d\b": "VERSION",
    r"(?<=/udp/)\d+": "PORT",
    r"[ \t]+": " ",
}
# Of these fields of JSON, only the type is compared.
MEASURED = re.compile(r"(secs|seconds|_ms|bytes|\.pid|\.term|\.number|\.incarnation)$")


@dataclass(frozen=True)
class Difference:
    step: int
    # One of: end, seconds, code, output, field, file.
    kind: str
    # The path of the field or of the file.
    path: str
    # None stands for a line, a field or a file that is missing.
    old: object
    new: object

    def __str__(self) -> str:
        return f"{self.kind} {self.path}: {self.old!r} -> {self.new!r}"


def normal(text: str) -> str:
    for pattern, word in VARYING.items():
        text = re.sub(pattern, word, text)
    return text.strip()


def fields(value: object, path: str = "") -> Iterator[tuple[str, str]]:
    """The leaves of a JSON value. The elements of a list are told apart by their names."""
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from fields(inner, f"{path}.{normal(key)}")
    elif isinstance(value, list):
        for inner in value:
            name = inner.get("name", "") if isinstance(inner, dict) else ""
            yield from fields(inner, f"{path}[{normal(name)}]")
    elif MEASURED.search(path) and isinstance(value, int | float):
        yield path, "a number"
    else:
        yield path, normal(json.dumps(value))


def in_output(number: int, old: str, new: str, is_json: bool) -> Iterator[Difference]:
    if is_json and old.strip() and new.strip():
        before, after = (Counter(fields(json.loads(text))) for text in (old, new))
        # A new field is no difference.
        for path, value in before - after:
            yield Difference(number, "field", path, value, dict(iter(after - before)).get(path))
        return
    before, after = (
        [normal(line) for line in re.split("\n|; ", text) if line] for text in (old, new)
    )
    lost, gained = Counter(before) - Counter(after), Counter(after) - Counter(before)
    yield from (Difference(number, "output", "", line, None) for line in lost)
    yield from (Difference(number, "output", "", None, line) for line in gained)
    if before != after and not lost and not gained:
        yield Difference(number, "output", "in another order", before, after)


def lines_of(record: Record) -> set[str]:
    return {normal(line) for step in record for line in step["output"].splitlines()}


def differences(plan: Plan, old: Record, new: Record) -> Iterator[Difference]:
    """Nothing is compared after a line that has not ended. A file is reported when it changes."""
    reported = set()
    for number, (step, before, after) in enumerate(zip(plan.steps, old, new, strict=False)):
        if before["end"] != after["end"]:
            yield Difference(number, "end", "", before["end"], after["end"])
        if {before["end"], after["end"]} != {"ends"}:
            return
        if after["seconds"] > before["seconds"] + DELAY_MAX:
            yield Difference(number, "seconds", "", int(before["seconds"]), int(after["seconds"]))
        if before["code"] != after["code"]:
            yield Difference(number, "code", "", before["code"], after["code"])
        found = in_output(number, before["output"], after["output"], "json" in step.traits)
        # A line more or less at the end moves other lines into a tail, or out of it.
        is_as_long = before["output"].count("\n") == after["output"].count("\n")
        is_tail = "--tail" in step.line and is_as_long
        shifted = lines_of(old[:number]) & lines_of(new[:number]) if is_tail else set()
        yield from (it for it in found if str(it.old or it.new) not in shifted)

        had, has = (
            {(normal(path), text) for path, text in it.get("files", {}).items()}
            for it in (before, after)
        )
        for path in sorted({path for path, _ in (had ^ has) - reported}):
            yield Difference(
                number, "file", path, dict(had - has).get(path), dict(has - had).get(path)
            )
        reported |= had ^ has
