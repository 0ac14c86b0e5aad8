"""In a crowded plan, a job waits only for a true reason. This is judged after each step."""

import excuses
from crowd import CAP, OBSTACLES
from machines import soon
from plan import SERVERS

ADMIN = SERVERS[0]
# Seconds until the mesh has to be at rest. A home repeats its requests after 15.
RESTS_WITHIN = 40
# What a job says while others are about to give way to it.
UNDER_WAY = ("being preempted", "minimum run time", "has not answered", "being stored")


class Moment:
    """What the admin sees."""

    def __init__(self, lab):
        self.lab, self.crowd, get = lab, lab.crowd, lab.machines.get
        self.jobs = {it["id"]: it for it in get(ADMIN, "mesh/jobs")["jobs"]}
        self.gpus = [it for it in get(ADMIN, "gpus") if it["node_name"] in self.crowd.servers]
        self.nodes = {it["name"]: it for it in get(ADMIN, "nodes")}
        has_services = any(it.is_service for it in self.crowd.tenants.values())
        self.services = {it["job"]: it for it in (get(ADMIN, "services") if has_services else [])}

    def held(self, tenant):
        own = (it for it in self.gpus if (it.get("job") or "").startswith(tenant.id))
        return {(it["node_name"], it["index"]) for it in own}

    def details(self, tenant):
        return self.jobs.get(tenant.id, {}).get("details", {})

    def interruptions(self, tenant):
        return self.details(tenant).get("interruptions", {}).get("count", 0)

    def in_use(self, user):
        own = (it for it in self.crowd.tenants.values() if it.step.user == user)
        return sum(len(self.held(it)) for it in own if not it.is_preemptible)

    def problems(self, may_interrupt):
        for name, server in self.crowd.servers.items():
            labels = self.nodes[name].get("labels", {})
            label = "gpuvine.taken-back-by" if server.is_taken_back else "gpuvine.lent-by"
            is_drained = self.nodes[name]["state"] == "draining"
            is_lent = any(it.startswith("gpuvine.") for it in labels)
            if (labels.get(label), is_lent, is_drained) != (
                server.owner,
                bool(server.owner),
                server.is_drained,
            ):
                yield "a change of a server is not known", str(self.nodes[name])
        for gpu in self.gpus:
            if gpu["state"] in ("starting", "draining"):
                yield "the mesh does not come to rest", str(gpu)
        tenants = self.crowd.tenants.values()
        has_start = any(self.held(it) - it.held for it in tenants)
        for name, tenant in self.crowd.tenants.items():
            yield from ((kind, f"{name}: {details}") for kind, details in self.of_tenant(tenant))
            if self.interruptions(tenant) > tenant.interruptions and not (
                may_interrupt or has_start
            ):
                yield "a job gives way in vain", name

    def of_tenant(self, tenant):
        job, held = self.jobs.get(tenant.id), self.held(tenant)
        is_active = job and job["state"] in ("waiting", "starting", "running")
        if (
            not job
            or held
            and (not is_active or tenant.is_service and tenant.id not in self.services)
        ):
            yield "the admin cannot list a job or a service", f"it holds {held}"
        if job and not is_active and not tenant.has_ended:
            machine = tenant.step.machine
            asked = ADMIN if machine in self.crowd.expelled else machine
            view = self.lab.machines.get(asked, f"jobs/{tenant.id}")
            ending = f"{job['state']}: {view.get('reason') or job.get('reason')}"
            tenant.has_ended = bool(excuses.find(self.lab, excuses.TENANT, tenant, ending))
            if not tenant.has_ended:
                yield excuses.TENANT, ending
        if not is_active:
            return
        others = self.in_use(tenant.step.user) - tenant.gpus
        for node, _ in held - tenant.held:
            found = self.crowd.obstacles(tenant, node, others)
            is_continued = found == {CAP} and self.interruptions(tenant)
            if found and not excuses.allow(self.lab, "continues under a cap", is_continued):
                yield "a job starts in spite of an obstacle", f"{node}: {found}"
        for node, _ in held if tenant.is_preemptible else ():
            server = self.crowd.servers[node]
            if server.is_drained or server.is_taken_back and server.owner != tenant.step.user:
                yield "a preemptible job stays on a closed node", node
        array = job.get("array") or {}
        waits = job["state"] == "waiting" or not tenant.is_service and array.get("waiting")
        running = array.get("running", int(not waits))
        # Nobody knows what has become of the tasks of a lost server.
        if len(held) != running * tenant.gpus and self.nodes.keys() & SERVERS <= {
            *self.crowd.servers
        }:
            yield "the mesh does not come to rest", f"{job['state']} with {held}"
        elif tenant.step.machine in self.crowd.expelled:
            if waits or tenant.is_service:
                yield "a job of an expelled machine waits or serves", job.get("reason")
        elif waits:
            yield from self.of_waiting(tenant, job)

    def views(self, tenant, job):
        why = self.lab.machines.get(tenant.step.machine, f"jobs/{tenant.id}/why")
        views = {"why": why.get("why", ""), "jobs": why.get("job", {}).get("reason") or ""}
        if tenant.is_service:
            views["services"] = self.services.get(tenant.id, {}).get("reason", "")
        # Other users see no reason of a job that has run or was refused.
        return views | ({"top": job["reason"]} if job.get("reason") else {})

    def of_waiting(self, tenant, job):
        views, in_use = self.views(tenant, job), self.in_use(tenant.step.user)
        if any(words in view for words in UNDER_WAY for view in views.values()):
            yield "the mesh does not come to rest", str(views)
        others = (it for it in self.crowd.tenants.values() if it is not tenant)
        kept = {
            gpu for it in others for gpu in self.details(it).get("standing", {}).get("reserved", [])
        }
        free = [it["node_name"] for it in self.gpus if not it.get("job") and it["uuid"] not in kept]
        true = {it: self.crowd.obstacles(tenant, it, in_use) for it in self.crowd.nodes_for(tenant)}
        named = {frozenset(it for it in OBSTACLES if it in view) for view in views.values()}
        for node in (it for it in true if free.count(it) >= tenant.gpus):
            if not true[node] and not tenant.step.values("--chdir"):
                yield "a GPU is idle beside a job that may use it", f"{node}: {views}"
            elif true[node] and not all(it & true[node] for it in named):
                yield "a view does not name the obstacle", f"{node}: {true[node]}: {views}"
        if true and set().union(*named) - set().union(*true.values()):
            yield "a view names an obstacle that does not exist", f"{true}: {views}"


def come_to_rest(lab, may_interrupt=False):
    """Waits until nothing is wrong. What is still wrong after some time is a fault."""
    moment, problems, before = None, [], None

    def is_right():
        nonlocal moment, problems, before
        moment = Moment(lab)
        problems = list(moment.problems(may_interrupt))
        # The views of one moment are read one after the other, so two have to agree.
        earlier, before = before, not problems and [moment.held(it) for it in tenants]
        return not problems and earlier == before

    tenants = lab.crowd.tenants.values()
    soon(is_right, 3 if lab.faults else RESTS_WITHIN, pause=0.15)
    for kind, details in problems:
        lab.fault(kind, f"after step {lab.step_number}: {details}")
    for tenant in tenants:
        lab.counts["starts"] += bool(moment.held(tenant) - tenant.held)
        lab.counts["interruptions"] += moment.interruptions(tenant) > tenant.interruptions
        lab.counts["judged waits"] += moment.jobs.get(tenant.id, {}).get("state") == "waiting"
        tenant.held, tenant.interruptions = moment.held(tenant), moment.interruptions(tenant)


def check(lab):
    """The admin can end whatever holds a GPU."""

    def end_holders():
        holders = {it["job"].partition(".")[0] for it in Moment(lab).gpus if it.get("job")}
        if holders:
            lab.type(ADMIN, "cancel", *holders)
        return not holders

    if lab.crowd and not soon(end_holders, RESTS_WITHIN, pause=0.3):
        lab.fault("the admin cannot end what holds a GPU", str(Moment(lab).gpus))
