"""Images of a real Docker 20.10 and a real registry, on servers that only got `apt install`."""

import base64
import json
from pathlib import Path

import pytest

pytestmark = pytest.mark.xdist_group("images")

REGISTRY = "registry.test:5000"
PRIVATE = f"{REGISTRY}/lab/private:1"
PASSWORD = "open-sesame"
LOGIN = base64.b64encode(f"ada:{PASSWORD}".encode()).decode()

BASE = r"""
FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "-s", "/bin"]
RUN mkdir -p /root /tmp /home/app /opt/tools /app \
 && printf 'root:x:0:0::/root:/bin/sh\napp:x:1500:1600::/home/app:/bin/sh\n' >/etc/passwd \
 && printf 'root:x:0:\napp:x:1600:\n' >/etc/group && chown app /home/app && chmod 700 /home/app \
 && printf '#!/bin/sh\nexport SET=by-entry; echo "entry in $PWD"; exec "$@"\n' >/app/entry.sh \
 && printf '#!/bin/sh\necho "tool: $#: $*"\n' >/opt/tools/tool && chmod +x /app/* /opt/tools/*
"""
WHO = "sh -c 'id -u; id -g; echo \"$HOME|$PATH|$SET|$TERM\"; ls -d ~'"

# The rest of each Dockerfile, and a command.
UNUSUAL = {
    "relative": ('WORKDIR /app\nENTRYPOINT ["./entry.sh"]', WHO),
    "arguments": (
        'ENV PATH=/opt/tools:/bin\nENTRYPOINT ["tool", "a b"]\nCMD ["unused"]',
        "--flag '' '$HOME'",
    ),
    "named-user": ("USER app\nENV PATH=/opt/tools:/bin SET=by-image\nVOLUME /home/app/data", WHO),
    "numbered-user": ("USER 4321:55\nWORKDIR /new/folder", WHO),
    "replaced-folder": (
        "RUN rm -r /opt/tools /bin/vi; mkdir /opt/tools; touch /opt/tools/new",
        "sh -c 'rm -r /app && mkdir /app && ls /app /opt/tools /bin/vi'",
    ),
    "shell-form": (
        (
            'ENV LANG=de_DE.UTF-8 HOME=/app PYTHONUNBUFFERED= ODD="a = \\"b\\""\n'
            'ENTRYPOINT echo "$LANG|$HOME|$PYTHONUNBUFFERED|$ODD|$0"; exit 3'
        ),
        "ignored",
    ),
}


def build(laptop, name, dockerfile):
    laptop.run(f"docker build -q --network host -t {name} -f - context", typed=dockerfile)


@pytest.fixture(scope="module")
def laptop(new_shared_machine):
    laptop = new_shared_machine("laptop")
    laptop.install()
    laptop.append("/etc/hosts", "127.0.0.1 registry.test\n")
    hashed = f"import crypt; print('ada:' + crypt.crypt('{PASSWORD}', crypt.METHOD_BLOWFISH))"
    laptop.write("/etc/docker/registry/users", laptop.run("python3", typed=hashed))
    registry = {
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": "/var/lib/docker-registry"}},
        "http": {"addr": ":5000"},
        "auth": {"htpasswd": {"realm": "lab", "path": "/etc/docker/registry/users"}},
    }
    laptop.write("/etc/docker/registry/config.yml", json.dumps(registry))
    laptop.write(
        "/etc/docker/daemon.json", '{"iptables": false, "ip-forward": false, "bridge": "none"}'
    )
    laptop.run("""
        for group in /sys/fs/cgroup/*/; do sudo mount -o remount,bind,rw $group 2>&- || true; done
        sudo systemctl start docker docker-registry
        sudo gpuvine start --new --always-on false
        sudo usermod -aG docker ada; sudo usermod -aG gpuvine bob
        mkdir context project; cp /opt/busybox context; echo 'echo of the project' >project/own.sh
    """)
    build(laptop, "base", BASE)
    for name, (lines, _) in UNUSUAL.items():
        build(laptop, name, f"FROM base\n{lines}")
    wishes = "NVIDIA_VISIBLE_DEVICES=all NVIDIA_REQUIRE_CUDA=cuda>=12.4"
    build(laptop, PRIVATE, f"FROM base\nENV {wishes} NVIDIA_DRIVER_CAPABILITIES=video")
    laptop.run(f"docker login -u ada --password-stdin {REGISTRY}", typed=PASSWORD)
    laptop.run(f"docker push {PRIVATE}")
    return laptop


@pytest.fixture(scope="module", params=[11, 12], ids="debian{}".format)
def server(request, new_shared_machine, laptop):
    server = new_shared_machine(f"debian{request.param}", request.param)
    stand_in = Path(__file__).with_name("nvidia-container-cli").read_text()
    server.write("/usr/bin/nvidia-container-cli", stand_in, 0o755)
    server.write("/opt/libcuda.so.1", "the driver\n")
    server.run("sudo mknod -m 666 /dev/nvidiactl c 1 3")
    server.run("sudo DEBIAN_FRONTEND=noninteractive apt install --yes /opt/gpuvine.deb")
    # The registry has no certificate.
    server.append("/etc/hosts", f"{laptop.address} registry.test\n")
    insecure = f'[[registry]]\nlocation = "{REGISTRY}"\ninsecure = true\n'
    server.append("/etc/containers/registries.conf", insecure)
    server.join(laptop, "--gpus sim:4xA100-80G")
    return server


@pytest.fixture
def run(server):
    return f"timeout 90 gpuvine run -w {server.name}"


def test_a_private_image_gets_the_driver_and_only_the_gpus_of_its_job(laptop, run):
    script = "echo $GPUVINE_GPUS; cat /usr/lib64/libcuda.so.1 /options /user /dev/nvidiactl"
    printed = laptop.run(f"{run} -G2 --image {PRIVATE} -- sh -c '{script}'")
    gpus, library, options, user = printed.splitlines()
    assert (gpus.count("GPU-"), library) == (2, "the driver")
    assert options == (
        f"--no-cgroups --ldconfig=@/sbin/ldconfig --device={gpus} "
        "--compute --utility --video --require=cuda>=12.4"
    )
    assert int(user.split()[1]) > 65535
    laptop.run(f"{run} -G0 --image {PRIVATE} -- test ! -e /usr/lib64/libcuda.so.1")


def test_a_driver_that_is_too_old_is_named(laptop, server):
    options = f"-w {server.name} -e 'NVIDIA_REQUIRE_CUDA=cuda>=99' --image {PRIVATE}"
    job = laptop.run(f"gpuvine submit {options} true").strip()
    laptop.until(f"gpuvine why {job} | grep 'unsatisfied condition: cuda>=99'", secs=60)
    laptop.attempt(f"gpuvine cancel {job}")


def test_the_login_serves_only_the_pull_of_its_user(laptop, server, run):
    look = "cat /proc/*/environ /proc/*/cmdline /proc/*/root/dev/shm/*.json 2>&-; ls /proc/$$/fd"
    done = laptop.attempt(f"{run} -v --image {PRIVATE} -- sh -c '{look}'")
    assert f"gets your login at {REGISTRY}" in done.stderr
    assert "GPUVINE_JOB_ID" in done.stdout
    assert not [it for it in (PASSWORD, LOGIN, "GPUVINE_OPTIONS") if it in done.stdout]
    assert server.attempt(f"sudo grep -r {LOGIN} /var/lib/gpuvine").stdout == ""

    as_bob = f"{run} --image {PRIVATE} -- echo started"
    assert f"{REGISTRY} wants a login" in laptop.said(as_bob, user="bob")
    helper = """#!/bin/sh\necho '{"Username": "ada", "Secret": "'$SECRET'"}'\n"""
    laptop.write("/usr/local/bin/docker-credential-lab", helper, 0o755)
    laptop.write("/opt/helped/config.json", json.dumps({"credHelpers": {REGISTRY: "lab"}}))
    as_bob = f"DOCKER_CONFIG=/opt/helped {as_bob}"
    assert f"{REGISTRY} refuses your login" in laptop.said(f"SECRET=wrong {as_bob}", user="bob")
    assert laptop.run(f"SECRET={PASSWORD} {as_bob}", user="bob") == "started\n"

    laptop.write("/opt/helped/config.json", "{")
    quietly = as_bob.replace("--image", "--quiet --image")
    assert "is not sent: /opt/helped/config.json" in laptop.said(quietly, user="bob")


@pytest.mark.parametrize("name", UNUSUAL)
def test_an_image_behaves_as_under_docker(laptop, run, name):
    command = UNUSUAL[name][1]
    expected = laptop.attempt(f"docker run --rm --network host {name} {command}")
    assert expected.stdout, expected.stderr
    found = laptop.attempt(f"{run} --image {name} -- {command}")
    assert (found.returncode, found.stdout) == (expected.returncode, expected.stdout), found.stderr


def test_the_entry_point_of_an_image_runs_a_script_of_the_project(laptop, run):
    done = laptop.attempt(f"cd project; {run} -e PATH=/app --image relative -- /bin/sh own.sh")
    assert done.stdout == "entry in /home/ada/project\nof the project\n", done.stderr
    assert "not in /app of the image" in done.stderr


def test_a_script_gets_no_second_interpreter_behind_the_entry_point(laptop, run):
    build(
        laptop, "py", 'FROM base\nRUN cp /opt/tools/tool /bin/python\nENTRYPOINT ["python", "-u"]'
    )
    assert (
        laptop.run(f"cd project; echo pass >a.py; {run} --image py a.py") == "tool: 2: -u ./a.py\n"
    )
    stopped = f"DOCKER_HOST=unix:///nowhere {run} --explain --image py true"
    assert "Docker does not run here" in laptop.said(stopped)


def test_exec_and_shell_have_the_user_and_the_variables_of_the_image(laptop, server):
    options = f"-w {server.name} --image named-user"
    job = laptop.run(f"gpuvine submit {options} -- sh -c 'echo ready; sleep 999'").strip()
    laptop.until(f"gpuvine logs {job} | grep ready", secs=60)
    expected = laptop.run(f"docker run --rm --network host named-user {WHO}")
    assert laptop.run(f"gpuvine exec {job} -- {WHO}") == expected
    assert laptop.run(f"gpuvine shell {job}", typed=WHO) == expected
    laptop.run(f"gpuvine cancel {job}")
    assert laptop.run(f"gpuvine run {options} -e USER=root -- id -u") == "0\n"
