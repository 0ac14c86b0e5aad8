"""Each module of this package adds commands: how they are drawn, and how they are played."""

import importlib
import pkgutil
from collections.abc import Callable
from dataclasses import dataclass

COMMANDS = {}


@dataclass
class Command:
    name: str
    # Takes the `Drawing`, and returns a step's target and words, or None if the command cannot be used.
    # The commands that `episodes.py` draws have no such function.
    draw: Callable | None
    # Takes the `Lab` and the step.
    play: Callable
    # How often it is drawn, in the share of all seeds that use it.
    weight: float
    share: float
    # The commands of gpuvine that it types.
    types: tuple
    # Whether it belongs to the plans in which jobs compete for GPUs.
    is_crowded: bool


def command(name, draw, weight=1, share=0.5, types=None, is_crowded=False):
    def add(play):
        COMMANDS[name] = Command(
            name, draw, play, weight, share, (name,) if types is None else types, is_crowded
        )
        return play

    return add


def job_command(name, draw, **how):
    """A command whose target is a job. It is skipped if that job was refused, or is not in the plan."""

    def add(play):
        @command(name, draw, **how)
        def play_if_accepted(lab, step):
            if step.target in lab.jobs:
                play(lab, step, lab.jobs[step.target])

        return play

    return add


def one_of(*commands, words=lambda drawing: []):
    """Draws the target of an earlier step with one of these commands."""

    def draw(drawing):
        target = drawing.recent(*commands)
        return target and [target, *words(drawing)]

    return draw


def no_target(drawing):
    return ["-"]


for module in pkgutil.iter_modules(__path__):
    importlib.import_module(f"{__name__}.{module.name}")
