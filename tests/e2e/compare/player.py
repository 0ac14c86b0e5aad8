"""Plays a plan with one program, and writes what has happened to `FOLDER/record`.

Arguments: FOLDER SEED RELEASED PROGRAM. A plan with an upgrade begins with RELEASED.
The player needs namespaces of its own, with which all its processes end.
"""

import json
import os
import pty
import re
import select
import subprocess
import sys
import time
import zipfile
from pathlib import Path

from aging import DAYS_BEHIND, AgingMesh
from mesh import LAPTOP, until
from plans import Plan, Step

# Seconds after which a line counts as one that never ends. A question may take 30 of them.
LINE_SECONDS_MAX = 60
# A daemon looks for expired files half a minute after its start.
EXPIRY_SECONDS = 40
GUEST_ID = 65534

FUNCTIONS = f"""
began() {{ echo "<began $1>"; }}
ended() {{ printf '\\n<ended %s %s>\\n' "$1" $?; }}
with_namespaces() (
    cd ~/../guest && HOME=$PWD setpriv --reuid {GUEST_ID} --regid {GUEST_ID} --clear-groups "$@"
)
without_namespaces() {{
    with_namespaces unshare --map-current-user --keep-caps sh -c \\
        'echo 0 >/proc/sys/user/max_user_namespaces && exec setpriv --ambient-caps -all "$@"' sh "$@"
}}
"""


class Shell:
    """bash. In a terminal, its standard output is a second terminal, which is read separately."""

    def __init__(self, mode: str, folder: Path, env: dict[str, str]) -> None:
        open_pair = os.pipe if mode == "no terminal" else pty.openpty
        (self.terminal, errors), (self.stdout, output) = open_pair(), open_pair()
        self.printed = {self.terminal: "", self.stdout: ""}
        script, self.lines = os.pipe()
        command = ["bash", "-c", f'while read -r -u {script} line; do eval "$line"; done']
        if mode == "typed":
            command, self.lines = ["bash", "--norc", "-i"], self.terminal
        has_terminal = mode != "no terminal"
        subprocess.Popen(
            ["setsid", *["--ctty"] * has_terminal, *command],
            cwd=folder,
            env=env,
            stdin=errors if has_terminal else subprocess.DEVNULL,
            stdout=output,
            stderr=errors,
            pass_fds=[script],
        )
        self.type(". ~/.functions")

    def type(self, line: str) -> None:
        os.write(self.lines, f"{line}\n".encode())

    def wait_for(self, mark: str, seconds: float, answer: str | None = None) -> bool:
        """Reads until the standard output has the mark. Meanwhile the user answers questions."""
        deadline = time.monotonic() + seconds
        while mark not in self.printed[self.stdout]:
            if (left := deadline - time.monotonic()) <= 0:
                return False
            for stream in select.select(list(self.printed), [], [], left)[0]:
                text = os.read(stream, 65536).decode(errors="replace").replace("\r", "")
                self.printed[stream] += text
                if answer and stream == self.terminal and "[y/n]" in text.lower():
                    time.sleep(0.5)
                    os.write(self.terminal, f"{answer}\n".encode())
        return True


class Player(AgingMesh):
    def __init__(self, root: Path, plan: Plan, released: str, program: str) -> None:
        os.environ["GPUVINE_BIN"] = released if plan.days_away else program
        super().__init__(root)
        self.plan, self.new_program, self.home = plan, program, root / "home"
        self.options = {f"server{n}": ("--gpus", f"sim:2x{it}") for n, it in enumerate(plan.gpus)}
        self.options["laptop"] = LAPTOP
        self.ports = {node: port for port, node in enumerate(self.options, 2000)}
        self.skip(DAYS_BEHIND - plan.days_away)
        self.make_files()
        self.start_machines()
        env = self.env | plan.exported | ({"GPUVINE_AUTO": "1"} if plan.is_auto else {})
        env |= {"PATH": f"{root}/bin:{env['PATH']}", "GPUVINE_DIR": f"{root}/laptop"}
        env |= {"TERM": "dumb", "NO_COLOR": "1", "GPUVINE_IN_PLACE": "0"}
        self.shell = Shell(plan.mode, self.home / "project", env)

    def make_files(self) -> None:
        project = self.home / "project"
        project.mkdir()
        for path, text in (self.plan.files | {"../.functions": FUNCTIONS}).items():
            (project / path).parent.mkdir(exist_ok=True)
            (project / path).write_text(text)
        (project / "work.sh").chmod(0o755)
        commit = "git init && git add . && git -c user.name=a -c user.email=a@b commit -m first"
        self.start(["sh", "-c", commit], project).output()
        self.home.chmod(0o700)
        (self.root / "guest").mkdir()
        os.chown(self.root / "guest", GUEST_ID, GUEST_ID)

    def offer_packages(self) -> None:
        """The servers install empty packages from a folder, because they have no network."""
        wheels = self.root / "wheels"
        wheels.mkdir()
        for line in self.plan.files.get("requirements.txt", "").split():
            name, version = line.split("==")
            with zipfile.ZipFile(wheels / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
                folder = f"{name}-{version}.dist-info"
                metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
                wheel.writestr(f"{folder}/METADATA", metadata)
                wheel.writestr(f"{folder}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
                wheel.writestr(f"{folder}/RECORD", "")
        Path("/etc/uv").mkdir(exist_ok=True)
        Path("/etc/uv/uv.toml").write_text(f'no-index = true\nfind-links = ["{wheels}"]\n')

    def start_machines(self) -> None:
        self.offer_packages()
        if self.plan.has_firewall:
            ports = ", ".join(map(str, self.ports.values()))
            rule = f"type filter hook input priority 0; tcp flags == syn tcp dport != {{ {ports} }}"
            self.start(
                ["/usr/sbin/nft", f"table inet wall {{ chain in {{ {rule} drop; }}; }}"]
            ).output()
        for node, options in self.options.items():
            (self.root / node).mkdir(0o700)
            (self.root / node / "config.toml").write_text(self.plan.settings)
            self.add(node, *options, user="ada" if node == "laptop" else "ops")
        self.until_connected()

    def until_connected(self) -> None:
        def is_connected() -> bool:
            states = [it["state"] for it in self.ask("nodes")]
            return states == ["serving"] * len(self.options)

        until("the laptop sees all nodes", is_connected, LINE_SECONDS_MAX)

    def until_state(self, name: str, passing: set[str]) -> None:
        def has_passed() -> bool:
            jobs = self.json("server0", "jobs", "--all") + self.ask("jobs")
            return not any(it["name"] == name and it["state"] in passing for it in jobs)

        until(f"{name} is not {passing}", has_passed, LINE_SECONDS_MAX)

    def until_started(self, name: str) -> None:
        self.until_state(name, {"waiting", "pending", "starting"})
        time.sleep(3)

    def switch_off(self, node: str) -> None:
        daemon = self.daemon(node)
        daemon.terminate()
        daemon.wait(LINE_SECONDS_MAX)
        self.daemons[node].kill()
        self.kill_background(node)

    def upgrade_after(self, name: str) -> None:
        self.until_state(name, {"waiting", "pending", "starting"})
        *servers, laptop = self.options
        self.switch_off(laptop)
        time.sleep(15)
        for server in servers:
            self.switch_off(server)
        self.skip(self.plan.days_away)
        self.program.unlink()
        self.program.hardlink_to(self.new_program)
        for node, options in self.options.items():
            time.sleep(EXPIRY_SECONDS * (node == laptop))
            self.up(node, *options)
        self.until_connected()

    def files(self) -> dict[str, str]:
        paths = {str(it.relative_to(self.home)): it for it in self.home.rglob("*") if it.is_file()}
        return {
            name.removeprefix("project/"): path.read_text(errors="replace")[:200]
            for name, path in paths.items()
            if "/." not in f"/{name}"
        }

    def type(self, number: int) -> None:
        self.shell.type(f"began {number}; {self.plan.steps[number].line}; ended {number}")

    def play(self, number: int, step: Step, following: Step) -> dict[str, object]:
        if step.line.startswith("@"):
            method, argument = step.line[1:].split()
            getattr(self, method)(argument)
            return {"end": "ends", "code": 0, "output": "", "seconds": 0}
        began, end, answer = time.monotonic(), f"<ended {number} ", step.answer
        if step.typed_after is None:
            self.type(number)
        if following.typed_after is not None:
            # A user who types the next line has not looked at the screen.
            answer = None
            self.shell.wait_for(end, following.typed_after)
            self.type(number + 1)
        if not self.shell.wait_for(f"<began {number}>", 10):
            return {"end": "is swallowed"}
        if not self.shell.wait_for(end, LINE_SECONDS_MAX, answer):
            return {"end": "never ends"}
        pattern = rf"<began {number}>\n(.*)\n{end}(\d+)>"
        self.shell.wait_for(f"{end}never", 0.05)
        found = re.search(pattern, self.shell.printed[self.shell.stdout], re.DOTALL)
        assert found, self.shell.printed
        seconds = time.monotonic() - began
        outcome = {"end": "ends", "code": int(found[2]), "output": found[1], "seconds": seconds}
        return outcome | ({"files": self.files()} if step.is_settled else {})


def main() -> None:
    folder, seed, released, program = sys.argv[1:]
    player = Player(Path(folder), Plan(int(seed)), released, program)
    steps, record = player.plan.steps, []
    for number, (step, following) in enumerate(zip(steps, [*steps[1:], Step("")], strict=True)):
        record.append(player.play(number, step, following))
        (player.root / "terminal").write_text(player.shell.printed[player.shell.terminal])
        if record[-1]["end"] != "ends":
            break
    (player.root / "record").write_text(json.dumps(record, indent=1).replace(folder, "ROOT"))


main()
