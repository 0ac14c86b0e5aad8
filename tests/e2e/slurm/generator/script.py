"""A batch script as a list of parts, each of which can be left out."""

import re
from typing import NamedTuple

from .options import LATER

PROBE = "/srv/bin/probe"
STEPS = ["step1", "step2", "step3"]
# Counts that do not divide the CPUs or GPUs of a node.
ODD = {"3", "5"}


class Part(NamedTuple):
    # "shell", "batch" (the header), "before", "parallel", one of STEPS, "after" or "arguments".
    place: str
    # In a step, a part that is no option is the command, with `{}` for the options.
    text: str
    option: str = ""
    value: str = ""


class Script(NamedTuple):
    parts: tuple[Part, ...]

    def texts(self, place: str) -> list[str]:
        return [part.text for part in self.parts if part.place == place]

    def options(self, place: str = "batch") -> dict[str, str]:
        return {it.option: it.value for it in self.parts if it.place == place and it.option}

    def step(self, name: str) -> str:
        parts = [part for part in self.parts if part.place == name]
        command = next((it.text for it in parts if not it.option), f"srun{{}} {PROBE} STEP")
        command = command.replace("{}", "".join(f" {it.text}" for it in parts if it.option))
        end = " &" if self.texts("parallel") else ""
        return f"{command.replace('STEP', name)} || /srv/bin/failed {name} $?{end}"

    @property
    def text(self) -> str:
        shell = (self.texts("shell") or ["#!/bin/bash"])[0]
        body = [*self.texts("before"), f'{PROBE} batch "$@"']
        body += [self.step(name) for name in STEPS if self.texts(name)]
        body += self.texts("parallel") + self.texts("after")
        if "python" in shell:
            command = ["/bin/bash", "-c", "\n".join(body)]
            body = ["import subprocess, sys", f"sys.exit(subprocess.call({command} + sys.argv))"]
        # For `gpuvine run`, a script without options is an ordinary command.
        header = self.texts("batch") + ([] if self.options() else ["#SBATCH -J plain"])
        return "\n".join([shell, *header, *body, ""])

    @property
    def waits(self) -> bool:
        """Whether the job should stay in the queue."""
        return "hold" in self.options() or self.options().get("begin") in LATER.split()

    @property
    def detaches(self) -> bool:
        """Whether `gpuvine submit` takes the place of `gpuvine run`."""
        return self.waits or "array" in self.options()

    @property
    def is_comparable(self) -> bool:
        """False if the result depends on a race or the choice of a node, or hides srun's errors."""
        job, steps = self.options(), [self.options(it) for it in STEPS if self.texts(it)]
        if steps and job.get("error", job.get("output")) in ("/dev/null", "none"):
            return False
        has_known_nodes = "nodelist" in job or job.get("nodes") == "2" and job.get("ntasks") != "1"
        if not has_known_nodes and any({"nodelist", "exclude"} & set(it) for it in steps):
            return False
        # Without control groups, Slurm reads these as indices of the node, not of the step.
        has_indices = any("_gpu:" in part.value for part in self.parts)
        if has_indices and ("array" in job or self.texts("parallel")):
            return False
        # With memory for each CPU, Slurm refuses such a step if another one happens to run.
        if self.texts("parallel") and "mem" not in job and any("overlap" in it for it in steps):
            return False
        # Each node of a Slurm step truncates a file with %u in its name.
        if job.get("nodes") != "1" and any("%u" in text for it in steps for text in it.values()):
            return False
        # Slurm spreads an element over what those before it have left of two nodes.
        if "array" in job and "nodes" not in job and {job.get("ntasks"), job.get("gpus")} & ODD:
            return False
        # With such an --export, this Slurm gives a script no HOME.
        if "all" not in job.get("export", "all").lower() and re.search("HOME|~/", self.text):
            return False
        names: list[str] = []
        for options in [job, *steps]:
            own = {options[it] for it in ("output", "error") if it in options}
            shared = any(not re.search(r"%\d*[ajJ]", name) for name in own)
            if "array" in job and shared and options.get("open-mode") != "append":
                return False
            names += own
        return len(names) == len(set(names))
