"""Draws the places, names, sizes, options and the user's steps independently of each other."""

from collections.abc import Iterator

from plan import Drawing, Step

from results import MACHINE

PLACES = ["runs"] * 4 + ["data", "../exp"] * 2 + ["dist", "build", "../raw", "/tmp/run-7"]
FOLDERS = ["last", "last", "checkpoint-1", "checkpoint-2"]
ORDINARY_NAMES = ["best.pt", "model.bin", "train.log", "plot.ipynb"]
# At the top of a project, the node would try to install this file.
PACKAGE_LIST = "requirements.txt"
CODE_NAMES = ["model.py", "CMakeLists.txt", "kernel.cxx", PACKAGE_LIST]
HIDDEN_NAMES = [".done", ".complete"]
# With small limits, the limits are 100 kB, 200 kB, 500 kB and 8 MB, and 20, 100 and 500 files.
SIZES = [90_000, 110_000, 190_000, 210_000, 480_000, 520_000, 7_900_000, 8_100_000, 8_100_000]
COUNTS = [15, 25, 25, 90, 110, 110, 480, 520]
SMALL = 3000
# How a command names a path. The empty option stands for a positional argument.
PATH_OPTIONS = ["--outdir", "--outdir", "--log-dir", "--data-dir", ""]
MODES = ["plain", "plain", "auto", "auto", "auto", "out", "out", "auto out"]

Words = list[str]


class Ingredients(Drawing):
    """Each seed has few of them, so that its jobs and its user meet at the same paths."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.places = sorted({self.choice(PLACES) for _ in range(self.choice([1, 2, 2]))})
        self.folders = [self.choice(FOLDERS) for _ in range(2)]
        others = CODE_NAMES + HIDDEN_NAMES * 2 if self.chance(0.6) else ORDINARY_NAMES
        self.names = [self.choice(ORDINARY_NAMES), self.choice(others)]
        self.large = self.choice(SIZES) if self.chance(0.6) else SMALL
        self.local_places = [place for place in self.places if place[0] != "/"] or ["runs"]
        self.inside = [place for place in self.local_places if "/" not in place]
        self.linked = [place for place in self.inside if self.chance(0.15)]

    def size(self) -> int:
        return int(self.choice([SMALL, self.large, self.large]))

    def action(self, places: Words, verbs: Words) -> str:
        verb, place = self.choice(verbs), self.choice(places)
        folder = f"{place}/{self.choice(self.folders)}"
        name, other = self.choice(self.names), self.choice(places)
        is_at_top = self.chance(0.25) and name != PACKAGE_LIST
        file = name if is_at_top else f"{place}/{name}"
        moved = self.choice([f"{folder}:{other}/kept", f"{file}:{other}/moved-{name}"])
        values = {
            "write": f"{file}:{self.size()}",
            "many": f"{place}/shards:{self.choice(COUNTS)}",
            "save": f"{folder}:{self.size()}" + f":{self.names[1]}" * self.has("third part"),
            "half": f"{folder}:{self.size()}",
            "delete": self.choice([folder, file]),
            "move": moved,
            "link": f"{place}/latest:{self.choice(self.folders)}",
        }
        return f"{verb}:{values[verb]}"

    def job_actions(self) -> Words:
        verbs = ["write", "write", "write", "save", "save", "save", "delete", "move", "link"]
        verbs += ["many"] * self.has("many files", 0.4)
        return [self.action(self.places, verbs) for _ in range(self.random.randint(2, 4))]

    def job_options(self) -> Words:
        mode = self.choice(MODES)
        words = ["--auto"] * ("auto" in mode)
        if "out" in mode:
            outs = self.choice([self.local_places, self.local_places[-1:], ["."]])
            words += [f"--out={place}" for place in outs]
        for place in self.places:
            if self.chance(0.9 if place.startswith("..") else 0.3):
                spelling = self.choice([place, place.replace("..", "~")])
                words.append(f"names:{self.choice(PATH_OPTIONS)}:{spelling}")
        return words

    def edit(self) -> Words:
        place = self.choice(self.local_places)
        if self.chance(0.4):
            return [
                "edit",
                "-",
                self.action(self.local_places, ["write", "save", "delete", "move"]),
            ]
        if place in self.linked:
            return ["edit", "-", f"link:{place}:../spare-{place}"]
        return ["edit", "-", f"swap:{place}:../spare-{place.removeprefix('../')}"]

    def setup(self) -> Iterator[Words]:
        yield from (["ignore", place] for place in self.inside if self.chance(0.6))
        for place in self.local_places:
            verbs = ["write", "save", "many"] + ["many"] * 2 * (place in ("data", "../raw"))
            actions = [self.action([place], verbs) for _ in range(self.choice([0, 1, 2]))]
            # The user can put this folder in the place of the other.
            spare = f"../spare-{place.removeprefix('../')}"
            actions += [f"save:{spare}/{self.folders[0]}:{SMALL}"]
            yield [
                "edit",
                "-",
                *actions,
                *[f"link:{place}:../disk-{place}"] * (place in self.linked),
            ]
        if self.chance(0.5):
            yield ["commit", "-"]

    def interlude(self, ended: Words) -> Iterator[Words]:
        """What the user does between two jobs, or while a job waits at its gate."""
        job = self.choice(ended or ["-"])
        place = self.choice(self.inside or ["runs"])
        steps = {
            "edit": self.edit(),
            "copy": ["copy", "-"],
            "forget": ["forget", "-"],
            "clean": ["clean", *self.choice([["-"], ["-"], ["-", "--all"], [job]])],
            "pull": ["pull", job, *["--all"] * self.chance(0.3)],
            "cp": ["cp", job, place, *["--into-parent"] * self.chance(0.4)],
        }
        for name, words in steps.items():
            is_possible = name not in ("pull", "cp") or ended
            if is_possible and self.sometimes(name, 0.5, share=0.5 if name == "clean" else 0.25):
                yield words

    def jobs(self) -> Iterator[Words]:
        options, actions = self.job_options(), self.job_actions()
        ended: Words = []
        unreported: Words = []

        for name in ("j1", "j2", "j3")[: self.choice([2, 2, 3])]:
            options = self.job_options() if self.chance(0.4) else options
            actions = self.job_actions() if self.chance(0.3) else actions
            words = [*actions, *["fail"] * self.sometimes("fail", 0.4, share=0.15)]
            is_array = self.sometimes("array", 0.7, share=0.2)
            has_gate = not is_array and self.sometimes("gate", 0.6)
            is_detached = is_array or self.sometimes("detach", 0.7, share=0.35)
            if is_array:
                own = [
                    word.replace("/last", "/last-%").replace("/best", "/%-best") for word in words
                ]
                words = ["--array=0-2", *(own if self.has("own names", 0.7) else words)]
            if has_gate:
                gate = self.choice(["gate", self.action(self.places, ["half"])])
                words.insert(self.random.randint(0, len(words)), gate)
            flags = ["--detach"] * is_detached + ["--quiet"] * self.sometimes("quiet", 0.7, 0.3)
            yield ["run", name, *flags, *options, *words]

            if has_gate:
                yield from [["pause", name]] * self.chance(0.4)
                yield from [self.edit()] * self.chance(0.5)
                yield from self.interlude(ended)
                # Otherwise the next job runs at the same time.
                if self.chance(0.85):
                    yield [self.choice(["resume", "resume", "resume", "cancel"]), name]
            ended.append(name)
            unreported += [name] * is_detached
            if unreported and self.chance(0.5):
                yield ["wait", *unreported, *["--quiet"] * self.has("quiet", 0.3)]
                unreported = []
            yield from self.interlude(ended)


def draw(seed: int) -> list[Step]:
    ingredients = Ingredients(seed)
    steps = [*ingredients.setup(), *ingredients.jobs()]
    return [Step(MACHINE, command, target, tuple(words)) for command, target, *words in steps]
