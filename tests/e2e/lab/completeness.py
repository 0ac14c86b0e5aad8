"""Each command of gpuvine, and each option of `run` and `serve`, is generated or has a reason here."""

import re
import subprocess

import episodes
import plan
from commands import COMMANDS

# Enough seeds to draw each option.
SEEDS = [*range(500), *range(plan.FIRST_CROWDED - 100, plan.FIRST_CROWDED + 100)]

NOT_GENERATED = {
    "only the setup of each mesh types it": "init invite up",
    "it changes the machine, or the daemon's installation": (
        "service slurm ssh-config start uninstall upgrade"
    ),
    "it changes who is a member; the suite `years` has such events": "revoke",
    "it needs a terminal or a browser": "shell top web --tty",
    "it reaches into a running task, and moves no files": "exec forward hostnames",
    "it concerns no job's files": "completions doctor help secret --help --color --json --verbose",
    "it needs a real GPU": "adopt",
    "it makes a mesh of its own": "demo",
    "it only rules out nodes or retries, which other options do too": "--gpu-cap --no-retry-on",
    "the lab has no temporary nodes; tests/it/nodes/temporary.rs has them": "--no-temporary",
    "only gpuvine and its packages start it": "deliver manual ssh-proxy",
    "each command gets it from the generator": "--dir --socket --name",
    "it needs a registry of packages or images": "--deps --refresh --image --entrypoint --shm-size",
    "only crowded plans type it, whose jobs have no project": "--chdir --no-upload --explain",
    "it concerns the processes on one node, which share their files": "--ntasks-per-node --label",
    "a job would wait for a time or for other jobs, which plans do not follow": (
        "--begin --exclusive --signal"
    ),
    "it moves output or connections, and no files of a project": (
        "--output --error --notify --notify-on --port --service --pass-key"
    ),
    "the services of a plan have no models, and only their owners call them": "--model --paths",
    "a sweep is an array; tests/it/jobs/sweeps.rs checks the places of its runs": "--each",
    "it only reads metrics, which the jobs of a plan do not have": "compare",
    "it is another way to write the same options": "--file",
}


def printed(program, *words):
    return subprocess.run([program, *words], capture_output=True, text=True, check=True).stdout


def commands_of(program):
    """The completions have each command, also if the help groups or omits some."""
    completions = printed(program, "completions", "fish")
    return set(re.findall(r'needs_command" -f -a "([a-z][\w-]*)"', completions))


def options_of(program, command):
    lines = printed(program, command, "--help")
    return set(
        re.findall(r"^ +(?:-\w, )?(--[a-z][\w-]*)(?: [<\[].*|\.\.\..*|  .*)?$", lines, re.MULTILINE)
    )


def problems(program):
    steps = [step for seed in SEEDS for step in episodes.draw(seed, COMMANDS.values())]
    excluded = {name for names in NOT_GENERATED.values() for name in names.split()}
    lists = {
        "gpuvine": (
            commands_of(program),
            {it for step in steps for it in COMMANDS[step.command].types},
        )
    }
    for command, typed_as in (("run", ("run", "submit", "session")), ("serve", ("serve",))):
        words = [word for step in steps if step.command in typed_as for word in step.options]
        lists[command] = options_of(program, command), {word.partition("=")[0] for word in words}
    for command, (existing, generated) in lists.items():
        for name in sorted(existing - generated - excluded):
            yield f"`{command} {name}` is not generated: add it, or a reason in completeness.py"
        for name in sorted(generated - existing):
            yield f"`{command} {name}` is generated, but the program does not have it"
        for name in sorted(generated & excluded):
            yield f"`{command} {name}` is generated: remove it from completeness.py"
    for name in sorted(excluded.difference(*(existing for existing, _ in lists.values()))):
        yield f"the program has no `{name}`: remove it from completeness.py"
