"""Generated sequences of updates and faults under steady requests: sequences.py SEED...

Each answer must be whole and from a current version. Only a node that is killed or cut off may
break requests, and only those that it was answering. In the end, no process and no lease is left.
"""

import random
import subprocess
import sys
import time

from mesh import until
from serving_mesh import PATIENCE, SERVER, Load, started

SERVERS = ["n0", "n1", "n2"]
STEPS = ["update", "update", "bad_update", "drain", "kill_controller", "kill_node", "cut", "idle"]


def group(name):
    """The firewall tells the daemons apart by their groups."""
    return 61000 + SERVERS.index(name)


def in_group(name):
    return ["setpriv", f"--regid={group(name)}", "--clear-groups"]


class Sequence:
    def __init__(self, lab, seed):
        self.lab, self.random = lab, random.Random(seed)
        self.options = ["--allow=bob", "--paths=/slow", "--idle=3s", "--concurrency=2"]
        self.options += [self.random.choice(["--replicas=0-1", "--replicas=0-2"])]
        self.answers, self.losses, self.current_since = [], [], []
        self.update()
        self.port = lab.connect("bob", "chat")
        self.load = Load(self.port)

    def update(self):
        self.lab.serve(str(len(self.current_since)), *self.options).output()
        self.current_since.append(time.monotonic())

    def bad_update(self):
        version = self.random.choice(["crash", "unready"])
        assert self.lab.serve(version, *self.options, "--start-timeout=2s").wait() == 1

    def drain(self):
        node = self.load.next().node
        self.lab.on(node, "drain").output()
        until("it has left", lambda: node not in self.lab.until_service()["nodes"], PATIENCE)
        self.lab.on(node, "undrain").output()

    def kill_controller(self):
        self.kill_node(self.lab.json("bob", "status")["controller"]["name"])

    def kill_node(self, node=None):
        node = node or self.load.next().node
        began = time.monotonic()
        self.lab.daemons[node].kill()
        self.go_on_without(node, began)
        self.lab.up(node, *SERVER, before=in_group(node))

    def cut(self):
        home = self.lab.json("ada", "jobs")[-1]["home"]
        node = self.random.choice([self.load.next().node, home if home in SERVERS else "n0"])
        began = time.monotonic()
        chain = f"type filter hook output priority 0; meta skgid {group(node)} drop;"
        subprocess.run(["nft", f"add table inet cut {{ chain out {{ {chain} }}; }}"], check=True)
        try:
            self.go_on_without(node, began)
        finally:
            subprocess.run(["nft", "delete table inet cut"], check=True)

    def go_on_without(self, node, began):
        self.losses.append((node, began, time.monotonic()))

        def is_missed():
            nodes = self.lab.json("bob", "nodes")
            return any(it["name"] == node and it["state"] != "serving" for it in nodes)

        until(f"{node} is missed", is_missed, PATIENCE)
        self.load.next()
        if self.random.random() < 0.5:
            self.update()

    def idle(self):
        self.load.stop()
        self.answers += self.load.answers
        self.lab.until_free()
        self.load = Load(self.port)

    def is_whole(self):
        def sees_all(node):
            return all(it["state"] == "serving" for it in self.lab.json(node, "nodes"))

        return all(map(sees_all, self.lab.daemons)) and self.lab.json("bob", "status")["controller"]

    def has_three_holders(self):
        """A version that began while a server was away needs its home until the third has it."""
        logs = [it.stderr for it in self.lab.processes if "up" in it.command]
        lines = [f"job={it['job']} holders=3 former=0" for it in self.lab.json("bob", "services")]
        return all(sum(line in log for log in logs) >= 2 for line in lines)

    def run(self):
        for step in self.random.choices(STEPS, k=6):
            self.load.next()
            print(step, end=" ", file=sys.stderr, flush=True)
            getattr(self, step)()
            until("the mesh is whole", self.is_whole, PATIENCE)
            until("three servers hold the service", self.has_three_holders, PATIENCE)
        self.load.stop()
        self.answers += self.load.answers
        self.lab.until_free()
        for answer in self.answers:
            if answer.error:
                assert answer.error.startswith(("broken", "502")), answer
                assert any(
                    answer.node in (node, None) and answer.began < lost and answer.ended > began
                    for node, began, lost in self.losses
                ), answer
            else:
                replaced = self.current_since[int(answer.version) + 1 :]
                assert all(answer.began < at for at in replaced), answer
        broken = sum(bool(answer.error) for answer in self.answers)
        longest = max(answer.ended - answer.began for answer in self.answers)
        return f"{len(self.answers)} requests, {broken} on a lost node, longest {longest:.0f} s"


for seed in sys.argv[1:]:
    with started(len(SERVERS), in_group) as lab:
        print(f"seed {seed}: {Sequence(lab, int(seed)).run()}", file=sys.stderr)
        # Their logs are printed only after a failure.
        lab.daemons.clear()
