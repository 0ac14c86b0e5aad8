"""Runs the cases on gpuvine or on Slurm, and compares the results with Slurm's recorded ones."""

import argparse
import difflib
import os
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import cluster
from generator import recorded

HERE = Path(__file__).resolve().parent
FOLDERS = [HERE, HERE.parent / "real" / "slurm"]
DIFFERENCES = HERE / "differences.txt"
TAGS = {"[slow]", "[any-stderr]", "[laptop]", "[desktop]"}
# Places in which a number is a job's id, although the case has not registered it.
ID = re.compile(r"(?:[jJ]ob (?:allocation )?|JOB_?ID=|StepId=)(\d{4,})")


class Case(NamedTuple):
    name: str
    tags: list[str]
    script: str

    @property
    def machine(self):
        return next((it for it in cluster.MACHINES if f"[{it}]" in self.tags), "n0")


class Known(NamedTuple):
    """Why gpuvine differs from Slurm in a case, and its own result."""

    reason: str
    result: str


def sections(path):
    """The pairs of header and text in a file of cases or of results."""
    parts = re.split(r"^### (.*)\n", path.read_bytes().decode(), flags=re.MULTILINE)
    return zip(parts[1::2], parts[2::2])


def load_cases():
    cases = []
    for path in sorted(path for folder in FOLDERS for path in folder.glob("cases/*.cases")):
        for header, script in sections(path):
            name, *tags = header.split()
            assert set(tags) <= TAGS, f"unknown tag in {header}"
            cases.append(Case(f"{path.stem}/{name}", tags, script))
    assert len({case.name for case in cases}) == len(cases), "two cases have the same name"
    return cases


def load_goldens():
    paths = [path for folder in FOLDERS for path in folder.glob("golden/*.txt")]
    return {f"{path.stem}/{name}": text for path in paths for name, text in sections(path)}


def replace_id(text, number, token):
    """Keeps the width of a padded column, so that the length of the id does not matter."""
    pattern = rf"(?<!\d){number}(?!\d)"

    def replace(match):
        before, word, after = match.groups()
        new = re.sub(pattern, token, word)
        if len(before) > 1:
            return new.rjust(len(before + word)) + after
        return before + (new.ljust(len(word + after)) if len(after) > 1 else new + after)

    text = re.sub(rf"( *)(?<![^\s|])({number}[^\s|]*)( *)", replace, text)
    return re.sub(pattern, token, text)


def render(result):
    """The text of a result, without what changes from run to run."""
    streams = [(name, result[name]) for name in ("stdout", "stderr") if result[name]]
    files = [(f"file {name}", text) for name, text in sorted(result["files"].items())]
    found = [number for _, text in streams + files for number in ID.findall(text)]
    ids = dict.fromkeys(number for number in result["ids"] + found if number.isdigit())

    def section(title, text):
        end = "\n(no line end)\n" if text and not text.endswith("\n") else ""
        text = f"--- {title}\n{text}{end}".replace(result["folder"], "DIR")
        for index, number in enumerate(ids, 1):
            text = replace_id(text, number, f"JOB{index}")
        text = re.sub(r"\bjob [0-9a-z]{12} has", "job ID has", text)
        # Cases use the year 2099 for times that must be kept.
        return re.sub(r"(?!2099)\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d", "YYYY-MM-DDThh:mm:ss", text)

    texts = [section(*it) for it in streams] + sorted(section(*it) for it in files)
    return "".join(texts) + f"--- exit {result['exit']}\n"


def run_all(cases, side, clusters):
    """Each cluster runs one case at a time, so cases cannot disturb each other."""
    cases = sorted(cases, key=lambda case: "[slow]" not in case.tags)
    # A machine stays in the mesh, where it would change the results of the earlier machines.
    waiting = iter(sorted(cases, key=lambda case: cluster.MACHINES.index(case.machine)))
    results = {}

    def work(_):
        with cluster.started(side) as run:
            for case in waiting:
                seconds = 400 if "[slow]" in case.tags else 45
                result = run(case.name.replace("/", "-"), case.script, seconds, case.machine)
                results[case.name] = render(result)

    with ThreadPoolExecutor(clusters) as pool:
        list(pool.map(work, range(min(clusters, len(cases)))))
    return results


def record(cases, results):
    texts = {}
    for case in cases:
        subject, name = case.name.split("/")
        if case.name in results:
            texts[subject] = texts.get(subject, "") + f"### {name}\n{results[case.name]}"
    for subject, text in texts.items():
        folder = next(it for it in FOLDERS if (it / "cases" / f"{subject}.cases").exists())
        (folder / "golden" / f"{subject}.txt").write_text(text)


def difference(golden, result, tags=()):
    def lines(text):
        if "[any-stderr]" in tags:
            text = re.sub(r"(?ms)^--- stderr\n.*?(?=^--- )", "--- stderr\n(any text)\n", text)
        return text.split("\n")

    diff = list(difflib.unified_diff(lines(golden), lines(result), n=0, lineterm=""))
    return [line for line in diff[2:] if not line.startswith("@@")]


def report(cases, goldens, results, known, limit):
    """Prints the differences and returns whether all of them are the recorded ones."""
    equal, passed = 0, True
    for case in cases:
        diff = difference(goldens.get(case.name, ""), results[case.name], case.tags)
        equal += not diff
        if diff and case.name in known:
            print(f"{case.name}: known difference: {known[case.name].reason}")
            diff = difference(known[case.name].result, results[case.name])
        elif case.name in known:
            diff = ["it equals Slurm's result: remove it from differences.txt"]
        if diff:
            print(f"{case.name}: differs (- recorded, + now)", *diff[:limit], sep="\n    ")
            passed = False
    print(f"{equal} of {len(cases)} equal")
    return passed


def load_known():
    entries = [(*header.split(": ", 1), text) for header, text in sections(DIFFERENCES)]
    return {name: Known(reason, text) for name, reason, text in entries}


def record_known(known, results):
    texts = [
        f"### {name}: {reason}\n{results.get(name, result)}"
        for name, (reason, result) in known.items()
    ]
    DIFFERENCES.write_text("".join(texts))


def main():
    usage = "run slurm [-j N] [-v] [record | record-ours | check-slurm] [SUBJECT[/CASE]]..."
    parser = argparse.ArgumentParser(usage=usage, description=__doc__)
    parser.add_argument("-j", type=int, default=4, metavar="N", help="clusters (default: 4)")
    parser.add_argument("-v", action="store_true", help="show whole differences")
    parser.add_argument("names", nargs="*", help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args()
    names = options.names
    mode = names.pop(0) if names[:1] in (["record"], ["record-ours"], ["check-slurm"]) else "check"
    side = "gpuvine" if mode in ("check", "record-ours") else "slurm"
    known = load_known()
    if mode == "record-ours":
        names = names or list(known)
    cases, goldens = load_cases(), load_goldens()
    for name in {*names, *known} - {"generated"}:
        if not any(name in (case.name, case.name.split("/")[0]) for case in cases):
            parser.error(f"no case or subject is named {name}")
    if os.geteuid() != 0:
        parser.error("the namespaces of the clusters need root; use sudo")
    if side == "gpuvine" and not os.path.isfile(os.environ.get("GPUVINE_BIN", "")):
        parser.error("set GPUVINE_BIN to the path of the program")
    chosen = [it for it in cases if not names or {it.name, it.name.split("/")[0]} & set(names)]
    results = run_all(chosen, side, options.j)
    if mode == "record":
        record(cases, goldens | results)
        print(f"{len(results)} recorded")
    elif mode == "record-ours":
        record_known(known, results)
    else:
        known = known if side == "gpuvine" else {}
        passed = report(chosen, goldens, results, known, None if options.v else 8)
        if mode == "check" and (not names or "generated" in names):
            passed &= recorded.replay(options.j)
        sys.exit(not passed)


if __name__ == "__main__":
    main()
