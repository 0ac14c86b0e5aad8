"""Makes the script of a seed."""

import re
from collections.abc import Iterator
from random import Random

from .options import ALTERNATIVES, OPTIONS, Option
from .script import PROBE, STEPS, Part, Script

# Texts with their weights.
SHELLS = {
    "#!/bin/bash": 60,
    "#!/bin/sh": 8,
    "#!/bin/bash -l": 10,
    "#!/usr/bin/env bash": 10,
    "#!/bin/bash --login": 2,
    "#!/bin/bash -e": 2,
    "#!/bin/bash -eu": 1,
    "#! /bin/bash ": 2,
    "#!/bin/sh -l": 1,
    "#!/usr/bin/env -S bash -e": 1,
    "#!/usr/bin/env python3": 2,
    "#!/usr/bin/python3 -u": 1,
}
DIRECTIVES = {
    "#SBATCH {}": 170,
    "#SBATCH {}    # what it's for": 12,
    "#SBATCH {} ## or --nodes=9": 3,
    "#SBATCH {}#note": 1,
    "#SBATCH   {}  ": 6,
    "#SBATCH\t{}": 3,
    "#SBATCH{}": 1,
}
COMMANDS = {
    f"srun{{}} {PROBE} STEP": 40,
    "srun{} probe STEP": 15,
    "srun{} ./train.sh STEP": 8,
    "srun{} train.sh STEP": 2,
    "srun{} bash train.sh STEP": 5,
    'srun{} "$PWD/train.sh" STEP': 2,
    "srun{} probe STEP -n 3 --gpus=2 'a b' ''": 5,
    "srun{} -- probe STEP": 2,
    "srun{} env LR=3 probe STEP": 2,
    "srun{} bash -c 'probe STEP $SLURM_PROCID'": 5,
    f"srun{{}} bash -lc '{PROBE} STEP'": 1,
    "srun{} python3 -c 'import os; os.system(\"probe STEP\")'": 2,
    "srun{} sh -c 'exit 3'": 2,
    "srun{} no-such-program": 1,
    "srun{} ./input.txt": 0.5,
    "echo 'said: input' | srun{} cat": 1,
    "LR=4 srun{} probe STEP": 2,
    "timeout 60 srun{} probe STEP": 1,
    "$(command -v srun){} probe STEP": 1,
    "/usr/bin/srun{} probe STEP": 1,
}

# Lines with the percentage of the scripts that have them.
COMMENTS = {
    "": 15,
    "# Resources": 10,
    "##SBATCH --nodes=9": 6,
    "# SBATCH --nodes=9": 3,
    "#sbatch --nodes=9": 0.5,
    "  #SBATCH --job-name=indented": 1,
    "#SBATCH": 0.5,
    "#SBATCH # nothing": 0.5,
}
BEFORE = {
    "set -e": 15,
    "set -u": 4,
    ". ~/.bashrc": 8,
    ". /etc/profile": 1,
    'cd "$SLURM_SUBMIT_DIR"': 10,
    "cd logs": 1,
    'export PATH="$HOME/bin:$PATH"': 5,
    "export PATH=/usr/bin:$PATH": 2,
    "export PATH=/usr/local/bin:/usr/bin:/bin": 2,
    "export LR=0.5": 10,
    'echo "said: ${FROM_SHELL:-}"': 5,
    "export SRUN_CPUS_PER_TASK=${SLURM_CPUS_PER_TASK:-1}": 3,
    "export SLURM_EXPORT_ENV=ALL": 1,
    "unset SLURM_EXPORT_ENV": 1,
    'echo "said: $(scontrol show hostnames "$SLURM_JOB_NODELIST" | wc -l) hosts"': 6,
    "true\n#SBATCH --job-name=late": 1,
}
AFTER = {'echo "said: done" >"result-${SLURM_ARRAY_TASK_ID:-}"': 12, "false": 2, "exit 7": 4}
ARGUMENTS = {"config.yaml": 5, "--lr 0.1 'a b'": 3, "-n 3": 1}


def one(random: Random, weights: dict[str, float] | dict[str, int]) -> str:
    return random.choices(list(weights), list(weights.values()))[0]


def some(random: Random, place: str, percents: dict[str, float] | dict[str, int]) -> list[Part]:
    return [Part(place, text) for text, share in percents.items() if random.random() < share / 100]


def spell(random: Random, option: Option, value: str) -> str:
    if value and (re.search(r"[ #'|&*]", value) or random.random() < 0.06):
        quote = '"' if re.search("['$]", value) else random.choice('""\'')
        value = quote + value + quote
    # An optional value must be in the same word.
    apart = "_" not in option.usual.split() and option.name != "immediate"
    if option.letter and random.random() < 0.35:
        return f"-{option.letter}{' ' if apart and random.random() < 0.8 else ''}{value}"
    name = option.name
    if len(name) > 5 and random.random() < 0.02:
        name = name[: -random.randint(1, 3)]
    elif random.random() < 0.001:
        name = name.capitalize()
    return f"--{name}{' ' if apart and random.random() < 0.12 else '='}{value}".removesuffix(
        "" if value else "="
    )


def options(random: Random, place: str) -> Iterator[Part]:
    taken: set[str] = set()
    for option in random.sample(list(OPTIONS.values()), len(OPTIONS)):
        percent = option.in_sbatch if place == "batch" else option.in_srun
        if any(option.name in group and group & taken for group in ALTERNATIVES):
            percent /= 7
        if random.random() >= percent / 100:
            continue
        taken.add(option.name)
        for _ in range(2 if random.random() < 0.01 else 1):
            values = option.unusual if option.unusual and random.random() < 0.2 else option.usual
            value = random.choice(values.split()).replace("~", " ").removeprefix("_")
            text = spell(random, option, value)
            if place == "batch":
                text = one(random, DIRECTIVES).format(text)
            yield Part(place, text, option.name, value)


def count(value: str) -> int:
    return int(found[0]) if (found := re.search(r"\b\d+", value)) else 1


def is_oversized(job: dict[str, str]) -> bool:
    """Roughly, whether the cluster is too small for the job, which says little about gpuvine."""
    nodes, tasks, per_node, cpus = (
        count(job.get(name, "")) for name in ("nodes", "ntasks", "ntasks-per-node", "cpus-per-task")
    )
    has_one_node = job.get("partition") == "big" or "exclude" in job or "constraint" in job
    return max(tasks / nodes, per_node) * cpus > 8 or (nodes > 1 and has_one_node)


def fits(part: Part, job: dict[str, str]) -> bool:
    """Roughly, whether the job has what this option of srun asks for."""
    if part.option in ALTERNATIVES[0] and not ALTERNATIVES[0] & set(job):
        return False
    for group in [{"nodes"}, *ALTERNATIVES[:4]]:
        if part.option in group:
            return count(part.value) <= max(count(job.get(name, "")) for name in group)
    return True


def candidate(random: Random) -> Script:
    parts = list(options(random, "batch"))
    job = Script(tuple(parts)).options()
    for comment in some(random, "batch", COMMENTS):
        parts.insert(random.randint(0, len(parts)), comment)
    parts += [Part("shell", one(random, SHELLS)), *some(random, "before", BEFORE)]
    steps = STEPS[: random.choices(range(4), [25, 58, 14, 3])[0]]
    for step in steps:
        parts.append(Part(step, one(random, COMMANDS)))
        parts += [it for it in options(random, step) if fits(it, job) or random.random() < 0.15]
    if len(steps) > 1:
        parts += some(random, "parallel", {"wait": 25})
    return Script((*parts, *some(random, "after", AFTER), *some(random, "arguments", ARGUMENTS)))


def with_task_per_gpu(random: Random, script: Script) -> Script:
    """The kind of job in which people bind GPUs. Independent options rarely make one."""
    gpus = random.choice([2, 2, 4])
    values = {"ntasks-per-node": str(gpus), "gres": f"gpu:{gpus}"}
    replaced = ALTERNATIVES[0] | ALTERNATIVES[2] | ALTERNATIVES[3]
    parts = [it for it in script.parts if it.place != "batch" or it.option not in replaced]
    for name, value in values.items():
        parts.append(Part("batch", f"#SBATCH {spell(random, OPTIONS[name], value)}", name, value))
    return Script(tuple(parts))


def draw(seed: int) -> Script:
    random = Random(seed)
    while True:
        script = candidate(random)
        if any(part.option == "gpu-bind" for part in script.parts) and random.random() < 0.8:
            script = with_task_per_gpu(random, script)
        if script.is_comparable and (not is_oversized(script.options()) or random.random() < 0.25):
            return script
