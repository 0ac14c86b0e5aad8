"""What the generator knows of a job or of a version of a service, from what its user has typed."""

from collections import Counter
from dataclasses import dataclass, field

from files import DATABASES, PLACES, place_of, units_of
from plan import SERVERS, Step


@dataclass(eq=False)
class Job:
    step: Step
    # The number of its step, and of the first step at which its user has seen its end.
    typed_at: int
    waited_at: int | None = None
    id: str = ""
    number: int = 0
    # The command that has submitted it. That of an attached job runs until the job ends.
    process: object = None
    actions: list = field(default_factory=list)
    # The jobs that it waits for, and those among them that must succeed. Both include earlier ones.
    awaited: set = field(default_factory=set)
    ancestors: set = field(default_factory=set)
    # For a service, the name of the first version whose data this version continues.
    lineage: str | None = None
    is_held: bool = False
    # Whether `run` or `wait` has said that all its results are on its machine.
    is_received: bool = False
    # The places that it may not see as they are, because its user was told so before the start.
    # It must still see the results of its ancestors in a place that was only left out.
    warned_of: set = field(default_factory=set)
    left_out: set = field(default_factory=set)
    # How often each command of the plan has concerned it, such as `cancel` or `close`.
    disturbances: Counter = field(default_factory=Counter)
    is_given_up: bool = False
    # Whether its `run` has ended after a server had taken it. It is like a detached job then.
    has_no_window: bool = False
    # Whether `pull` has brought its files into a project.
    is_pulled: bool = False
    has_backup: bool = False
    # How gpuvine says that it has ended.
    state: str = ""
    reason: str = ""
    # The position in the witnesses' log at which the generator has seen that end.
    ended_at: int | None = None

    def __repr__(self):
        return self.name

    @property
    def name(self):
        return self.step.target

    @property
    def machine(self):
        return self.step.machine

    @property
    def user(self):
        return self.step.user

    @property
    def handle(self):
        """How commands name it. All versions of a service have the same name."""
        return self.id if self.lineage else self.name

    @property
    def indexes(self):
        """Those of its elements, or the ranks of its nodes."""
        if self.step.values("--nodes"):
            return ["0", "1"]
        return ["0", "1", "2"] if self.is_array else [""]

    @property
    def is_array(self):
        return bool(self.step.values("--array"))

    @property
    def is_attached(self):
        """Whether its command runs until the job has ended."""
        detaching = ("--detach", "--array")
        is_detached = self.has_no_window or any(map(self.step.values, detaching))
        return self.step.command == "run" and not is_detached

    @property
    def is_fresh(self):
        return bool(self.step.values("--fresh"))

    @property
    def infers_results(self):
        """Whether it counts as having `--out .`, except that no program comes back."""
        return self.step.is_auto and not self.step.has_out and not self.lineage

    def gets_unasked(self, place):
        """Whether it starts with the files that jobs without `--out` have brought to a place."""
        return self.step.is_auto or bool(self.step.values("--no-auto")) or place in self.named

    @property
    def brings_new_files(self):
        """Whether only those of its files come back that its machine does not have."""
        return not self.named and not self.lineage and not self.step.values("--no-auto")

    @property
    def named(self):
        """The places whose changes come back by themselves."""
        paths = {*self.step.values("--out"), *self.step.values("--out-shared")}
        if "." in paths or self.infers_results or self.step.command in ("sbatch", "edit"):
            return set(PLACES)
        return paths

    @property
    def shared(self):
        """The places in which it works together with other jobs."""
        if self.lineage:
            return self.named
        databases = set(self.step.values("--out")) & set(DATABASES)
        return databases | set(self.step.values("--out-shared"))

    @property
    def may_share(self):
        """Also the databases that `--out .` includes."""
        return self.shared | self.named & set(DATABASES)

    @property
    def data(self):
        return set(self.step.values("--data"))

    @property
    def written_places(self):
        if self.lineage:
            return self.named
        return {place_of(unit) for action in self.actions for unit in units_of(action)}

    @property
    def servers(self):
        """The servers that its options allow."""
        return set(self.step.values("--node") or SERVERS) - set(self.step.values("--exclude"))

    @property
    def may_restart(self):
        options = ("--retries", "--preemptible", "--restart-on")
        return bool(self.disturbances["requeue"]) or any(map(self.step.values, options))

    def disturb(self, command):
        """Notes a step that can end or restart the job, unless the job has ended before."""
        if not self.state:
            self.disturbances[command] += 1

    def shares_with(self, other, place):
        is_common = place in self.shared & other.shared and self.machine == other.machine
        return is_common and not self.is_fresh and not other.is_fresh

    def continues(self, other):
        return self.lineage is not None and self.lineage == other.lineage
