"""Prints counts and examples as Markdown."""

from collections import Counter

from .runner import WAYS
from .script import Script
from .verdict import GENERIC, VERDICTS, Trial


def counts(trials: list[Trial]) -> None:
    found = Counter((trial.way, trial.verdict) for trial in trials)
    print("| way |", " | ".join(VERDICTS), "|\n" + "| --- " * 5 + "|")
    for way in WAYS:
        print(f"| {way} |", " | ".join(str(found[way, it]) for it in VERDICTS), "|")
    refused = {it.script for it in trials if it.slurm.facts["accepted"] == "no"}
    print(f"\nSlurm refuses {len(refused)} of the scripts.", flush=True)
    warned = Counter(it for trial in trials for it in trial.causes if it.startswith("warned"))
    for cause, count in warned.most_common():
        print(f"- {cause} ({count})")


def causes(trials: list[Trial]) -> list[str]:
    """The most frequent first, without those that are warned about."""
    found = Counter(cause for trial in trials for cause in trial.causes)
    return [cause for cause, _ in found.most_common() if not cause.startswith("warned")]


def examples(trials: list[Trial], best: dict[str, Trial], seeds: dict[Script, int]) -> None:
    groups: dict[Script, list[str]] = {}
    for cause in causes(trials):
        groups.setdefault(best[cause].script, []).append(cause)
    found = [(trial, trial.causes) for trial in trials]
    for script, group in groups.items():
        print("\n### job.sh", *script.texts("arguments"), f"\n```\n{script.text}```")
        for cause in group:
            hits = [trial for trial, own in found if cause in own]
            ways = ", ".join(f"{way} {n}" for way, n in Counter(it.way for it in hits).items())
            seed = f"; seed {seeds[hits[0].script]}" if seeds else ""
            it = best[cause].causes[cause]
            fact = "" if it.fact.split()[-1] in cause else f" {it.fact}"
            values = f"Slurm {it.slurm[:150]!r}, ours {it.ours[:150]!r}"
            print(f"- {cause} ({ways}{seed}). {best[cause].way}{fact}: {values}")
        trial = best[group[0]]
        for side, observation in (("Slurm", trial.slurm), ("ours", trial.ours)):
            for line in [it for it in observation.messages if it and not GENERIC.search(it)][:4]:
                print(f"  > {side}: {line[:200]}")
