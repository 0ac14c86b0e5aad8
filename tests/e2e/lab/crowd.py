"""What admins and owners have decided in a crowded plan, and what the manual says follows from it."""

from dataclasses import dataclass, field

from plan import Step

HOURS = {"10m": 1 / 6, "1h": 1, "+2h": 2, "5h": 5, "3d": 72}
# A job without a time limit is kept from a reservation that begins within so many hours.
LEAD = 24

# The words by which a user recognizes each obstacle.
CAP, DRAINED, LIMIT = "capped --time", "drained", "may have at once"
RESERVED, TAKEN_BACK, WORKSTATION = "are reserved for", "taken back", "is a workstation"
OBSTACLES = {CAP, DRAINED, LIMIT, RESERVED, TAKEN_BACK, WORKSTATION}


@dataclass
class Tenant:
    """A job or a service that keeps its GPUs until it is cancelled."""

    step: Step
    id: str
    hours: float | None
    # The GPUs that it had when the mesh was last at rest, and how often it had given way.
    held: set = field(default_factory=set)
    interruptions: int = 0
    # Whether a step has cancelled it, and whether its end has been judged.
    is_vacated: bool = False
    has_ended: bool = False

    @property
    def gpus(self) -> int:
        return int(self.step.values("--gpus")[0])

    @property
    def is_preemptible(self) -> bool:
        return "--preemptible" in self.step.words

    @property
    def is_service(self) -> bool:
        return self.step.command == "offer"


@dataclass
class Server:
    is_drained: bool = False
    owner: str | None = None
    is_taken_back: bool = False
    # For whom all its GPUs are reserved, in how many hours that begins, and the reservation's id.
    reservation: tuple[str, float, str] | None = None


class Crowd:
    def __init__(self, servers: tuple[str, ...]) -> None:
        self.servers = {name: Server() for name in servers}
        self.tenants: dict[str, Tenant] = {}
        self.expelled: set[str] = set()
        self.max_gpus: dict[str, int] = {}
        self.max_hours: dict[str, float] = {}

    def nodes_for(self, tenant: Tenant) -> list[str]:
        return [it for it in tenant.step.values("--node") or self.servers if it in self.servers]

    def is_reserved(self, tenant: Tenant, node: str, hours: float | None) -> bool:
        holder, begins, _ = self.servers[node].reservation or (tenant.step.user, 0, "")
        return holder != tenant.step.user and not tenant.is_preemptible and (hours or LEAD) > begins

    def obstacles(self, tenant: Tenant, node: str, in_use: int) -> set[str]:
        """`in_use` counts the GPUs of the user's other jobs that are not preemptible."""
        server, user, hours = self.servers[node], tenant.step.user, tenant.hours
        cap, limit = self.max_hours.get(user), self.max_gpus.get(user, 99)
        if cap and tenant.is_service:
            hours = min(cap, hours or cap)
        is_guest = server.owner not in (None, user)
        applies = {
            CAP: cap and (not hours or hours > cap),
            DRAINED: server.is_drained,
            LIMIT: not tenant.is_preemptible and in_use + tenant.gpus > limit,
            RESERVED: self.is_reserved(tenant, node, hours),
            TAKEN_BACK: is_guest and server.is_taken_back,
            WORKSTATION: is_guest and not tenant.is_preemptible,
        }
        return {words for words, is_true in applies.items() if is_true}
