"""The README's set-up with three accounts. Each has a laptop, and ada also owns the server."""

import json
import shlex
import shutil
import zipfile
from pathlib import Path

import pytest
from machines import SYSTEMS

pytestmark = pytest.mark.xdist_group("privacy")

SERVER = "--gpus sim:2xA100-80G"
KEYS = ["/home/ada/.ssh/id_dummy", "/home/ada/.bashrc", "/home/ada/project/.env"]
SOCKETS = ["/tmp/ssh-dummy/agent", "/tmp/.X11-unix/X0", "/run/docker.sock"]
# No job gets the runtime directory, where it could start processes outside of its limits.
OF_SESSION = ["/run/user/1000/key", "/run/user/1000/bus"]

# Prints the places that it can read, and appends its arguments to the files among them.
LOOK = f"""
import contextlib, socket, sys
for path in {KEYS + SOCKETS + OF_SESSION}:
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as peer:
        if peer.connect_ex(path) == 0 or "dummy" in open(path).read():
            print(path)
    with contextlib.suppress(OSError), open(path, "a") as file:
        file.writelines(sys.argv[1:])
print("done")
"""
LISTEN = f"""
import signal, socket
listeners = [socket.create_server(path, family=socket.AF_UNIX) for path in {SOCKETS[:2]}]
signal.pause()
"""
# The key is put together here, so that no script contains it.
FILL_HOME = """
mkdir -p .ssh project; echo .env >project/.gitignore
for file in .ssh/id_dummy .bashrc project/.env project/.env.bak; do echo "# dummy"-key >>$file; done
"""


def prepare(machine, user):
    machine.run(
        f"id {user} || useradd -m -s /bin/bash {user}; loginctl enable-linger {user}", "root"
    )
    machine.install()
    machine.run(f"{FILL_HOME}cat >project/look.py", user, typed=LOOK)
    return machine


@pytest.fixture(scope="module")
def server(new_shared_machine):
    server = new_shared_machine("server")
    server.run(
        """usermod -aG docker ada; systemctl stop user@1000
        DEBIAN_FRONTEND=noninteractive apt install --yes /opt/gpuvine.deb
        echo '{"iptables": false, "ip-forward": false, "bridge": "none"}' >/etc/docker/daemon.json
        for group in /sys/fs/cgroup/*/; do mount -o remount,bind,rw $group 2>&- || true; done
        systemctl start docker""",
        "root",
    )
    prepare(server, "ada")
    shutil.copy(shutil.which("uv"), server.path("/opt/uv"))
    server.run(f"""
        install -D /opt/uv .local/bin/uv; mkdir -p /tmp/ssh-dummy /tmp/.X11-unix
        cp .ssh/id_dummy $XDG_RUNTIME_DIR/key
        systemd-run --user python3 -c {shlex.quote(LISTEN)}
    """)
    told = server.run(f"gpuvine start --new --user ada {SERVER} 2>&1")
    assert "cannot see your home directory" in told
    server.run("systemctl --user is-active gpuvine")
    return server


@pytest.fixture(scope="module")
def laptops(new_shared_machine, server):
    laptops = {}
    for user in ("ada", "bob", "eve"):
        laptops[user] = prepare(new_shared_machine(f"{user}-laptop"), user)
        ticket = server.run(f"gpuvine invite --user {user}")
        told = laptops[user].run("gpuvine start --join - 2>&1", user, typed=ticket)
        assert "only your own jobs" in told
    return laptops


@pytest.fixture
def run(laptops):
    return lambda user, script: laptops[user].run(f"cd project; {script}", user)


def test_the_owners_job_reaches_the_keys(server, run):
    assert server.run("python3 project/look.py").split() == [*KEYS, *SOCKETS, *OF_SESSION, "done"]
    assert run("ada", "gpuvine run -D /tmp python3 <look.py").split() == [*KEYS, *SOCKETS, "done"]


@pytest.mark.parametrize("user", ["bob", "eve"])
def test_jobs_services_and_shells_of_others_reach_no_key(server, laptops, run, user):
    look = "python3 look.py tampered"
    ways = [
        f"gpuvine run {look}",
        "gpuvine run -D /tmp -e HOME=/home/ada python3 - tampered <look.py",
        f"gpuvine run -e PATH=/usr/bin:/tmp/ssh-dummy:/tmp/.X11-unix {look}",
        f"script -qec 'gpuvine run -q --tty {look}' /dev/null",
        f"ln -sf /usr/bin/gpuvine ~/sbatch; ~/sbatch -W --wrap 'srun {look}' >&2; gpuvine logs wrap",
        f"""gpuvine serve --name {user} -- \
            sh -c '{look} >seen; exec python3 -m http.server -b 127.0.0.1 $PORT' >&2
        /opt/busybox wget -qO- $(gpuvine connect -d {user})/seen; gpuvine services stop {user} >&2""",
        f"""gpuvine submit -J long sleep 1000 >&2
        until gpuvine exec long true; do sleep 0.2; done; gpuvine exec long {look}""",
    ]
    for script in ways:
        assert run(user, script).split() == ["done"], script

    server.run("sudo systemctl restart docker.socket docker")
    shell = f"echo '{look} >seen; exit' | gpuvine shell long >&2; gpuvine exec long cat seen"
    assert run(user, shell) == "done\n"
    run(user, f"gpuvine exec long -- ln -s {KEYS[0]} link; gpuvine sync long")
    assert "dummy-key" not in run(user, "gpuvine cp long:link /dev/stdout || true")
    run(user, "gpuvine cancel long")
    assert "allow_users" in laptops[user].said("gpuvine run -G0 --node ada-laptop true", user)

    assert "tampered" not in server.run(f"cat {' '.join(KEYS)} {OF_SESSION[0]}")
    for machine in (server, *laptops.values()):
        search = "grep -rlD skip dummy-key /home/*/.local/state/gpuvine /tmp /var/tmp"
        assert machine.said(search, "root") == ""


def test_packages_and_containers_work_for_others(server, laptops, run):
    with zipfile.ZipFile(server.path("/opt/tiny-1-py3-none-any.whl"), "w") as wheel:
        wheel.writestr("tiny.py", "print('installed')")
        wheel.writestr("tiny-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: tiny\nVersion: 1")
        wheel.writestr("tiny-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true")
        wheel.writestr("tiny-1.dist-info/RECORD", "")
    listed = "mkdir ../listed; cd ../listed; echo tiny >requirements.txt"
    offline = "-e UV_OFFLINE=1 -e UV_FIND_LINKS=/opt"
    assert run("bob", f"{listed}; gpuvine run {offline} python -m tiny") == "installed\n"

    server.run("tar -cC /opt busybox | docker import - small; docker save small >small.tar")
    shutil.copy(server.path("/home/ada/small.tar"), laptops["bob"].path("/opt"))
    image = "cp /opt/small.tar .; gpuvine run -G0 --image docker-archive:small.tar"
    assert run("bob", f"{image} /busybox cat .gitignore; rm small.tar") == ".env\n"


def test_the_training_of_the_readme_works_for_both_users(server, laptops):
    """Without a network, the server has the packages, and opens a directory with the model."""
    shutil.copytree(SYSTEMS / "models", server.path("/home/ada/models"))
    settings = """
        open_paths = ["~/models"]
        task_env.PATH = "/opt/torch/bin:/usr/bin:/bin"
        task_env.HF_HUB_CACHE = "/home/ada/models"
        task_env.HF_HUB_OFFLINE = "1"
    """
    server.run("cat >>.local/state/gpuvine/config.toml; gpuvine start --restart", typed=settings)
    for user in ("ada", "bob"):
        script = Path("examples/finetune/train.py").read_text()
        laptops[user].run("mkdir finetune; cat >finetune/train.py", user, typed=script)
        train = "cd finetune; gpuvine run --out runs train.py --steps"
        assert "starting at step 0" in laptops[user].run(f"{train} 8", user)
        assert "resuming from runs/checkpoint-8" in laptops[user].run(f"{train} 12", user)


def test_a_node_of_0_3_prints_the_command_that_closes_it(new_machine):
    server, laptop = prepare(new_machine("server"), "ada"), prepare(new_machine("laptop"), "bob")
    shutil.copy("tests/fixtures/state-17b0b378.tar.gz", server.path("/opt/state.tar.gz"))
    unpack = "mkdir -p .local/state/gpuvine; tar -xf /opt/state.tar.gz -C $_ --exclude machine"
    assert "gpuvine start --private" in server.run(f"{unpack}; gpuvine start {SERVER} 2>&1")
    laptop.run("gpuvine start --join -", "bob", typed=server.run("gpuvine invite --user bob"))

    look = "cd project; gpuvine run python3 look.py"
    assert laptop.run(look, "bob").split() == [KEYS[2], "done"]
    assert "cannot see your home directory" in server.run("gpuvine start --private 2>&1")
    assert laptop.run(look, "bob") == "done\n"


@pytest.mark.parametrize("options", [f"--user ada {SERVER}", "--gpus none"])
@pytest.mark.parametrize("answer", ["n", "y", None])
def test_a_node_that_cannot_isolate_jobs_asks_in_a_terminal(new_machine, answer, options):
    def forbid_namespaces(machine):
        machine.boot_options.append("--system-call-filter=~unshare")

    server = prepare(new_machine("server", prepare=forbid_namespaces), "ada")
    start = f"gpuvine start --new {options} 2>&1"
    if answer:
        # The filter applies only below systemd. In a chroot, the terminal gets no namespaces either.
        server.run("mount --make-rprivate /; mount --rbind / /mnt", "root")
        start = f"sudo -E chroot --userspec ada /mnt script -qec '{start}' /dev/null"

    # gpuvine reads only what is typed after its question.
    user = f"until grep -qs y/N ~/screen; do sleep 0.1; done; echo {answer}" if answer else "true"
    told = server.run(f"({user}) | {start} | tee ~/screen")
    assert "can read and change all your files" in told
    assert ("[y/N]" in told) == bool(answer)
    [node] = json.loads(server.run("gpuvine nodes --json"))
    assert (node.get("allow_users") == ["ada"]) == (answer == "n")
    assert "[y/N]" not in server.run(start, typed="\n")
    server.run("gpuvine run -G0 true")
