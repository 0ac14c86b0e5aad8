"""A private cluster of two nodes, made of Slurm or of gpuvine, that runs one case after another.

`started` runs this file as process 1 of new namespaces, so everything here ends with it. It
reads a case from each line of its input and writes the raw result as a line of JSON.
"""

import contextlib
import functools
import itertools
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from generator import site
from up import up_arguments

NAMESPACES = [
    "unshare",
    "--net",
    "--mount",
    "--pid",
    "--uts",
    "--ipc",
    "--mount-proc",
    "--kill-child",
]
ROOT = Path("/srv")
HOME, BIN, LOGS, WORK = ROOT / "ada", ROOT / "bin", ROOT / "logs", ROOT / "work"
UID = 4242
AS_USER = ["setpriv", f"--reuid={UID}", f"--regid={UID}", "--clear-groups"]
ENV = {
    "PATH": f"{BIN}:/usr/bin:/bin",
    "HOME": str(HOME),
    "USER": "ada",
    "LOGNAME": "ada",
    "SHELL": "/bin/bash",
    "LANG": "C.UTF-8",
    "TZ": "UTC",
}
DAEMON_ENV, INVITE_OPTIONS = [], []
BASHRC = "export FROM_BASHRC=yes"
# Where cases are submitted. All but the first join the mesh with their first case, and stay.
MACHINES = ["n0", "laptop", "desktop"]

# Helpers that jobs use too. README.md describes them.
PROGRAMS = {
    "await": 'until [ -e "$1" ]; do sleep 0.05; done',
    "show": 'for name; do echo "SLURM_$name=$(printenv "SLURM_$name" || echo "(unset)")"; done',
    "gpus": 'IFS=,; set -- $CUDA_VISIBLE_DEVICES; echo "visible GPUs: $#"',
}

SLURM_CONF = """\
ClusterName=cluster
SlurmctldHost=n0(127.0.0.1)
SlurmUser=root
AuthInfo=cred_expire=5
StateSaveLocation=/srv/slurm
SlurmdSpoolDir=/srv/slurm/%n
SlurmdPidFile=/run/slurmd-%n.pid
SlurmdLogFile=/srv/logs/steps-%n
SlurmdParameters=config_overrides
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
MpiDefault=none
MailProg=/bin/true
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
DefMemPerCPU=100
SchedulerType=sched/builtin
SchedulerParameters=batch_sched_delay=0,sched_min_interval=0,sched_interval=1
FirstJobId=10000001
MaxJobCount=20000
KillWait=2
ReturnToService=2
AccountingStorageType=accounting_storage/slurmdbd
AccountingStorageHost=127.0.0.1
AccountingStorageTRES=gres/gpu
AccountingStoreFlags=job_comment
GresTypes=gpu
NodeName=DEFAULT CPUs=8 Sockets=1 CoresPerSocket=8 RealMemory=16000 Gres=gpu:a100:4
NodeName=n0 NodeAddr=127.0.0.1 Port=7000
NodeName=n1 NodeAddr=127.0.0.1 Port=7001 Features=fast
PartitionName=all Nodes=n[0-1] Default=YES
PartitionName=big Nodes=n1
"""

SLURMDBD_CONF = """\
DbdHost=localhost
SlurmUser=root
StorageType=accounting_storage/mysql
StorageHost=127.0.0.1
StorageUser=root
"""


def write(path, text, mode=0o644):
    Path(path).write_text(text)
    Path(path).chmod(mode)


def call(*command, check=True):
    done = subprocess.run(
        command, check=False, stdin=subprocess.DEVNULL, capture_output=True, text=True
    )
    if check and done.returncode:
        raise RuntimeError(f"{command} failed: {done.stderr}")
    return done.stdout


def start(log, *command):
    with (LOGS / log).open("w") as file:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)


def on(node):
    """The prefix of a command that runs with this host name."""
    return ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', node]


def until(what, is_true):
    deadline = time.monotonic() + 90
    while not is_true():
        if time.monotonic() > deadline:
            logs = "".join(f"--- {log.name}\n{log.read_text()[-1500:]}" for log in LOGS.iterdir())
            raise RuntimeError(f"timed out waiting until {what}\n{logs}")
        time.sleep(0.2)


def isolate():
    """Makes the folders, the user `ada` and the host names, all visible only to this cluster."""
    # Shared mounts are systemd's default. Without them, a supervisor that already waits for a
    # task would miss later mounts.
    call("mount", "--make-rshared", "/")
    for folder in (ROOT, "/run", "/usr/local/bin"):
        call("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", folder)
    for folder in (HOME, BIN, LOGS, WORK):
        folder.mkdir()
        os.chown(folder, UID, UID)
    files = {
        "passwd": f"root:x:0:0::/root:/bin/bash\nada:x:{UID}:{UID}::{HOME}:/bin/bash\n",
        "group": f"root:x:0:\nada:x:{UID}:\n",
        "hosts": "".join(f"127.0.0.1 {name}\n" for name in ["localhost", *MACHINES, "n1"]),
    }
    for name, text in files.items():
        write(ROOT / name, text)
        call("mount", "--bind", ROOT / name, f"/etc/{name}")
    call("hostname", "n0")
    call("ip", "link", "set", "lo", "up")
    # Slurm resolves names with AI_ADDRCONFIG, which fails if 127.0.0.1 is the only address.
    call("ip", "address", "add", "127.0.0.2/8", "dev", "lo")
    write(HOME / ".bashrc", f"{BASHRC}\n")
    for name, text in PROGRAMS.items():
        write(BIN / name, f"#!/bin/sh\n{text}\n", 0o755)


def start_slurm():
    call("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/etc/slurm")
    write("/etc/slurm/slurm.conf", SLURM_CONF)
    write("/etc/slurm/slurmdbd.conf", SLURMDBD_CONF, 0o600)
    write("/etc/slurm/gres.conf", "Name=gpu Type=a100 File=/srv/gpu[0-3]\n")
    for index in range(4):
        call("mknod", ROOT / f"gpu{index}", "c", "1", "3")
    for folder in ("/run/munge", "/srv/slurm"):
        Path(folder).mkdir()
    write("/srv/munge.key", os.urandom(32).hex(), 0o600)
    start("munged", "munged", "-Ff", "--key-file=/srv/munge.key", "--seed-file=/srv/munge.seed")
    database = ["--no-defaults", "--datadir=/srv/db", "--innodb-log-file-size=8M"]
    # Servers in different namespaces would choose the same names for their temporary files.
    database += ["--tmpdir=/run"]
    call("mariadb-install-db", *database, "--skip-test-db")
    database += ["--user=root", "--skip-grant-tables", "--bind-address=127.0.0.1"]
    start("mariadbd", "mariadbd", *database, "--socket=/run/db")
    until("MariaDB listens", Path("/run/db").exists)
    start("slurmdbd", "slurmdbd", "-D")
    until("slurmdbd listens", lambda: call("ss", "-Hltn", "sport = 6819"))
    start("slurmctld", "slurmctld", "-D")
    until("slurmctld listens", lambda: call("ss", "-Hltn", "sport = 6817"))
    for node in ("n0", "n1"):
        start(node, *on(node), "slurmd", "-D", "-N", node)
    idle = ["sinfo", "-h", "-p", "all", "-o", "%D %t"]
    until("both nodes are idle", lambda: call(*idle, check=False) == "2 idle\n")


def gpuvine():
    variables = [f"{name}={value}" for name, value in ENV.items()]
    return [*AS_USER, "env", "-i", *variables, *DAEMON_ENV, "gpuvine"]


def start_node(name, prefix, *options):
    def is_up():
        nodes = json.loads(call(*gpuvine(), "--json", "nodes", check=False) or "[]")
        # Until the daemon listens, the answer is an error.
        nodes = nodes if isinstance(nodes, list) else []
        states = [node["state"] for node in nodes if node["name"] == name]
        return "serving" in states or (states and "--role=submit" in INVITE_OPTIONS)

    if name != "n0":
        options += ("--join", call(*gpuvine(), "invite", "--user", "ada", *INVITE_OPTIONS).strip())
    daemon = start(name, *prefix, *gpuvine(), "--dir", HOME / name, *up_arguments(name, *options))
    until(f"{name} is up", is_up)
    return daemon


@functools.cache
def personal_machine(name):
    """Adds a node with its own home and folders, and returns the id of a process on it."""
    mount = f"mount -t tmpfs -o mode=755,uid={UID},gid={UID} tmpfs"
    setup = f'{mount} {HOME} && {mount} {WORK} && echo "$0" >{HOME}/.bashrc && exec "$@"'
    prefix = [*on(name), "unshare", "--mount", "sh", "-c", setup, BASHRC]
    # The defaults depend on the battery and the GPUs of the real machine.
    options = ["--always-on", str(name == "desktop").lower()]
    if any(map(os.path.exists, ["/proc/driver/nvidia", "/dev/dxg"])):
        options += ["--gpus", "none"]
    pid = start_node(name, prefix, *options).pid
    servers = [*entering(name, pid, WORK), BIN / "sinfo", "-h", "-N", "-o", "%N"]
    until(
        f"{name} knows the servers", lambda: {"n0", "n1"} <= {*call(*servers, check=False).split()}
    )
    return pid


def entering(name, pid, folder):
    """The prefix of a command that the user runs in a folder of a personal machine."""
    enter = ["nsenter", f"--target={pid}", "--mount", "--uts"]
    return [*enter, *AS_USER, "env", "-C", folder, f"GPUVINE_DIR={HOME / name}"]


def start_gpuvine(program, generated):
    commands = [
        "sacct",
        "sacctmgr",
        "salloc",
        "sbatch",
        "scancel",
        "scontrol",
        "sinfo",
        "squeue",
        "srun",
    ]
    if generated:
        site.imitate_former_slurm_nodes(commands)
        DAEMON_ENV.extend(site.DAEMON_ENV)
    else:
        # Hide a Slurm that is installed on this machine.
        for name in commands:
            if Path("/usr/bin", name).exists():
                call("mount", "--bind", "/dev/null", f"/usr/bin/{name}")
    (BIN / "gpuvine").touch()
    call("mount", "--bind", program, BIN / "gpuvine")
    ENV["GPUVINE_DIR"] = str(HOME / "n0")
    call(*gpuvine(), "init", "--user", "ada")
    labels = {"n0": ["partition=all"], "n1": ["partition=big", "fast=true"]}
    for node, own_labels in labels.items():
        call(*AS_USER, "mkdir", "-p", "-m", "700", HOME / node)
        # The keeper of an exclusive job counts the CPUs, too.
        preload = 'task_env = { LD_PRELOAD = "/srv/cpus.so" }\n' * generated
        write(HOME / node / "config.toml", f'kill_grace = "2s"\n{preload}')
        options = ["--gpus", "sim:4xA100-80G", "--always-on", "true"]
        start_node(node, on(node), *options, *(f"--label={label}" for label in own_labels))
    call(*gpuvine(), "slurm", "install", "--to", BIN, "--hide-slurm")
    if generated:
        if call(*AS_USER, "env", f"GPUVINE_DIR={HOME}/n0", BIN / "sinfo", "-ho", "%c") != "8\n":
            sys.exit("the nodes do not have 8 CPUs; use a dynamically linked gpuvine")
        INVITE_OPTIONS.append("--role=submit")
        personal_machine("laptop")
    else:
        # A login shell resets PATH. It finds the commands where root installs them.
        call(BIN / "gpuvine", "slurm", "install", "--to", "/usr/local/bin", "--hide-slurm")


def shell(script, prefix, seconds):
    """Runs a script as the user. Output goes to files, which a stray process cannot block."""
    files = [ROOT / "stdout", ROOT / "stderr"]
    for file in files:
        file.unlink(missing_ok=True)
    with files[0].open("a") as stdout, files[1].open("a") as stderr:
        process = subprocess.Popen(
            [*prefix, "bash", "-c", script, "case"],
            env=ENV,
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr,
            start_new_session=True,
        )
    try:
        code = process.wait(seconds)
    except subprocess.TimeoutExpired:
        code = "never: timed out"
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    return {"exit": code, **{file.name: read(file) for file in files}}


def read(path):
    return path.read_bytes().decode(errors="backslashreplace")


def run_case(name, script, seconds, machine):
    folder = WORK / name
    root, prefix = "", [*AS_USER, "env", "-C", folder]
    if machine != "n0":
        pid = personal_machine(machine)
        root, prefix = f"/proc/{pid}/root", entering(machine, pid, folder)
    seen, ids = Path(f"{root}{folder}"), Path(f"{root}{HOME}/ids")
    seen.mkdir()
    ids.write_text("")
    for path in (seen, ids):
        os.chown(path, UID, UID)
    result = shell(f". /srv/helpers.sh; {script}", prefix, seconds)
    files = [file for file in seen.rglob("*") if file.is_file() and file.suffix != ".sh"]
    result["files"] = {str(file.relative_to(seen)): read(file) for file in files}
    result |= {"ids": ids.read_text().split(), "folder": str(folder)}
    if shell(". /srv/helpers.sh; clear_queue", prefix, 30)["exit"]:
        print(f"jobs of {name} are left in the queue and may disturb others", file=sys.stderr)
    return result


@contextlib.contextmanager
def started(side, generated=False):
    """Gives the function that runs a script in a new cluster, which starts with the first one."""
    command = [
        *NAMESPACES,
        sys.executable,
        "-B",
        __file__,
        side,
        "generated" if generated else "cases",
    ]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with contextlib.ExitStack() as stack:
        if side == "gpuvine":
            # The user may have no access to the build. On a disk like Slurm's programs, because a
            # program starts more slowly from a tmpfs.
            folder = stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp"))
            command.append(shutil.copyfile(os.environ["GPUVINE_BIN"], f"{folder}/gpuvine"))
            os.chmod(command[-1], 0o755)
        process = stack.enter_context(subprocess.Popen(command, text=True, **pipes))

        def run(name, script, seconds, machine="n0"):
            request = {"name": name, "script": script, "seconds": seconds}
            request["machine"] = machine if side == "gpuvine" else "n0"
            print(json.dumps(request), file=process.stdin, flush=True)
            if not (answer := process.stdout.readline()):
                sys.exit(f"the cluster has failed before the end of {name}")
            return json.loads(answer)

        yield run


def main():
    if os.getpid() != 1:
        sys.exit("this file changes mounts and needs its own namespaces; use tests/e2e/run slurm")
    if child := os.fork():
        # Process 1 must collect the orphans, or they would look alive.
        while os.wait()[0] != child:
            pass
        return
    if not (first := sys.stdin.readline()):
        return
    os.umask(0o022)
    helpers = Path(__file__).with_name("helpers.sh").read_text()
    os.environ.clear()
    os.environ.update(PATH="/usr/sbin:/usr/bin:/sbin:/bin", TZ="UTC")
    os.chdir("/")
    isolate()
    write(ROOT / "helpers.sh", helpers)
    if generated := sys.argv[2] == "generated":
        site.install_probes()
    if sys.argv[1] == "gpuvine":
        start_gpuvine(sys.argv[3], generated)
    else:
        start_slurm()
    for line in itertools.chain([first], sys.stdin):
        print(json.dumps(run_case(**json.loads(line))), flush=True)


if __name__ == "__main__":
    main()
