"""Lets the first node of a job run commands on the others, as `ssh` does between machines.

- `first PID` serves the process with this id, the script of the job, until that ends.
- `other` runs on each of the other nodes. It asks the first one for commands until the script ends.
- `srun NODE OPTIONS` and `ssh NODE COMMAND` start `srun` or a shell on another node, pass signals
  on, and end with its exit code. `srun` and `mpirun` call them on the first node.

Anybody can connect to the port for that, or take it first. So both ends prove that they have the
key of the job.
"""
import signal
# Otherwise a job that is cancelled could end with a traceback.
signal.signal(signal.SIGINT, signal.SIG_DFL)
import collections, contextlib, hmac, json, os, secrets, socket, struct, subprocess, sys
import threading, time
from pathlib import Path

# With more strangers, the oldest is disconnected: they may stay silent, nodes do not.
STRANGERS_MAX = 100
# For how many seconds the first node and another one look for each other.
LOST_AFTER = 300
SIGNALS = {signal.SIGHUP, signal.SIGINT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2}
# The same as in supervisor/stopping.rs.
SHELLS = ["ash", "bash", "busybox", "csh", "dash", "fish", "ksh", "sh", "tcsh", "zsh"]
LAUNCHERS = ["dumb-init", "micromamba", "pixi", "timeout", "uv"]
LAUNCHERS += ["accelerate", "torch.distributed.launch", "torch.distributed.run", "torchrun"]

bin = os.path.dirname(__file__)
work = os.path.realpath(os.path.dirname(bin))
# The copy has a second path on the nodes that show it where the project is on the user's machine.
project = copy_of_project = os.path.join(work, "project")
with contextlib.suppress(KeyError, OSError):
    if os.path.samefile(os.environ["GPUVINE_PROJECT_DIR"], copy_of_project):
        project = os.path.realpath(os.environ["GPUVINE_PROJECT_DIR"])
# The commands of the job do not need it.
key = os.environ.pop("GPUVINE_JOB_KEY", "").encode()


def tell(what):
    print(f"{os.environ['GPUVINE_NODE']}: {what}", file=sys.stderr)


def fail(why):
    tell(why)
    sys.exit(1)


def moved(path: str, old: str, new: str) -> str:
    """The same place below the folder `new`, if the path is below `old`."""
    return new + path[len(old):] if f"{path}/".startswith(f"{old}/") else path


def proof(*values):
    """Needs the key. Proves who has sent the values if the other end has chosen a random one."""
    return hmac.new(key, repr(values).encode(), "sha256").hexdigest().encode()


def expect(proven, *values):
    if not hmac.compare_digest(proven, proof(*values)):
        raise ConnectionError("a stranger uses the port of the job")


def keep(connection):
    """A connection may be silent for days. If the other end is lost, it fails after two minutes."""
    connection.settimeout(None)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in [("KEEPIDLE", 30), ("KEEPINTVL", 30), ("USER_TIMEOUT", 120_000)]:
        connection.setsockopt(socket.IPPROTO_TCP, getattr(socket, f"TCP_{option}"), value)


def start(target, *args):
    thread = threading.Thread(target=target, args=args, daemon=True)
    thread.start()
    return thread


def write(stream, data):
    stream.write(data)
    stream.flush()


# The first node.

strangers = collections.deque()
# Connections of nodes that wait for a command, by rank, with what both ends have chosen.
waiting = {}
changed = threading.Condition()


def accept(listener, serve, connected):
    while True:
        with contextlib.suppress(OSError, RuntimeError):
            connected.append(listener.accept()[0])
            start(serve, connected[-1])
            if len(connected) > STRANGERS_MAX:
                connected.popleft().shutdown(socket.SHUT_RDWR)


def admit(connection):
    """Another node has connected, or a stranger. Whatever that sends ends this connection only."""
    with contextlib.suppress(Exception):
        stream, ours = connection.makefile("rwb"), secrets.token_hex().encode()
        write(stream, ours + b"\n")
        rank, theirs, proven = stream.readline(300).split()
        expect(proven, "other", ours, theirs, rank)
        strangers.remove(connection)
        keep(connection)
        write(stream, proof("first", ours, theirs) + b"\n")
        with changed:
            # It has given up the one before.
            waiting[int(rank)] = connection, ours, theirs
            changed.notify_all()
        return
    connection.close()


def send(rank, request, caller=None):
    """Gives a command to a node, and the connection with it to the caller. It is sent only once: a
    command whose connection is lost may have begun."""
    while True:
        with changed:
            if not changed.wait_for(lambda: rank in waiting, LOST_AFTER):
                return None
            connection, *chosen = waiting.pop(rank)
        try:
            if connection.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT):
                # The node has ended its part.
                return None
        except BlockingIOError:
            break
        except OSError:
            pass
        # The node has closed it, and connects again.
    if caller:
        descriptor = struct.pack("i", connection.fileno())
        caller.sendmsg([b"+"], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, descriptor)])
    text = json.dumps(request).encode()
    connection.sendall(proof("run", *chosen, text) + b" " + text + b"\n")
    return connection


def serve(caller):
    """Sends a command to another node for a process on this one."""
    with contextlib.suppress(OSError), caller:
        node, command, variables, folder, outputs = json.loads(caller.makefile().readline())
        rank = int(node) if node.isdigit() else nodes.index(node)
        own = dict(os.environ)
        # What was added to a path is added to that of the other node.
        changes = {name: value.split(own[name], 1) if "/" in own.get(name, "") else [value]
                   for name, value in variables.items() if value != own.get(name)}
        changes.update((name, None) for name in own.keys() - variables.keys())
        # Output comes back if it is redirected. Otherwise it is that of the other node's task.
        copied = [output for output in [1, 2] if outputs[output - 1] != own_outputs[output - 1]]
        inside = os.path.relpath(moved(folder, project, copy_of_project), work)
        folder = folder if inside.startswith("..") else [inside]
        send(rank, [command, changes, folder, copied], caller)


def is_running(process):
    """Its parent may not have noticed yet that it has ended."""
    with contextlib.suppress(OSError):
        return b") Z" not in Path(f"/proc/{process}/stat").read_bytes()


def identity(output):
    found = os.fstat(output)
    return [found.st_dev, found.st_ino]


def end(rank):
    """Tells a node that no more commands come, until it has heard it."""
    while True:
        with contextlib.suppress(OSError):
            connection = send(rank, None)
            if not connection or connection.recv(1):
                return


def first(script):
    listener = socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET)
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        listener.bind(("", address[1]))
    except OSError as error:
        fail(f"cannot use port {address[1]}: {error.strerror}; submit the job again")
    listener.listen(STRANGERS_MAX)
    # The path of a socket is limited to 107 bytes.
    os.chdir(bin)
    callers = socket.socket(socket.AF_UNIX)
    callers.bind("first")
    callers.listen(STRANGERS_MAX)
    ready, preparing = os.pipe()
    if os.fork():
        os.close(preparing)
        # The script starts when all nodes are there. Some may still install packages.
        os.read(ready, 1)
        return
    # It ends after the script, whose output must not wait for it.
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in range(3):
        os.dup2(null, descriptor)
    start(accept, listener, admit, strangers)
    # Callers are no strangers, so none is disconnected.
    start(accept, callers, serve, collections.deque(maxlen=1))
    while is_running(script):
        time.sleep(0.05)
        if preparing and len(waiting) == len(nodes) - 1:
            preparing = os.close(preparing)
    # After a grace period, gpuvine ends this.
    for thread in [start(end, rank) for rank in range(1, len(nodes))]:
        thread.join()


# The other nodes.

# The commands that are running, and when they were told to end, if they were.
running = {}
# Where the next one comes from.
idle = []


def meet():
    """Connects to the first node, and returns when that has proven that it has the key."""
    connection = socket.create_connection(address, timeout=30)
    stream, rank = connection.makefile("rwb"), os.environ["NODE_RANK"].encode()
    theirs, ours = stream.readline(99).strip(), secrets.token_hex().encode()
    write(stream, b"%s %s %s\n" % (rank, ours, proof("other", theirs, ours, rank)))
    expect(stream.readline(99).strip(), "first", theirs, ours)
    keep(connection)
    return stream, theirs, ours


def other():
    for number in SIGNALS:
        signal.signal(number, on_signal)
    lost = None
    while True:
        try:
            stream, *chosen = meet()
            idle[:], lost = [stream], None
            proven, text = stream.readline().split(b" ", 1)
            text = text.strip()
            expect(proven, "run", *chosen, text)
            request = json.loads(text)
        except (OSError, ValueError) as error:
            lost = lost or time.monotonic()
            since = time.monotonic() - lost
            why = f"cannot connect to port {address[1]} of {address[0]}: {error}"
            if idle and (since > LOST_AFTER or isinstance(error, ConnectionRefusedError)):
                fail(why)
            # Otherwise the first node may still be preparing the job.
            if not isinstance(error, (ConnectionError, ValueError)):
                tell(why)
            time.sleep(min(0.1 + since / 10, 5))
            continue
        if request is None:
            leave(0)
        start(run, stream, *request)


def run(stream, command, changes, folder, copied):
    """Runs a command to its end, and tells the first node how it ends."""
    variables = dict(os.environ)
    for name, parts in changes.items():
        own = variables.pop(name, "")
        if parts is not None:
            variables[name] = own.join(parts)
    lock, written = threading.Lock(), 0

    def report(kind, number, data=b""):
        nonlocal written
        with lock:
            with contextlib.suppress(OSError):
                write(stream, struct.pack(">BI", kind, number) + data)
            written += 1

    def copy(output, source):
        # In whole lines, because others write to the same file.
        for line in iter(lambda: source.readline(4096), b""):
            report(output, len(line), line)

    try:
        if isinstance(folder, list):
            # The script may have created it.
            folder = moved(os.path.join(work, *folder), copy_of_project, project)
            os.makedirs(folder, exist_ok=True)
        if command[0] == "srun":
            command[0] = f"{bin}/srun"
        pipes = [subprocess.PIPE if output in copied else None for output in [1, 2]]
        process = subprocess.Popen(command, cwd=folder, env=variables, stdin=subprocess.DEVNULL,
                                   stdout=pipes[0], stderr=pipes[1], start_new_session=True)
    except OSError as error:
        tell(f"cannot start {command[0]}: {error}")
        report(0, 127)
        return
    running[process] = False
    start(follow, stream, process, int(variables.get("SRUN_KILL_WAIT") or 30))
    sources = [(1, process.stdout), (2, process.stderr)]
    copies = [start(copy, *source) for source in sources if source[1]]
    code = process.wait()
    for thread in copies:
        # Something that the command has left behind may keep it open, but silent.
        before = None
        while thread.is_alive() and before != written:
            before = written
            thread.join(1)
            with lock:
                # The reader may be slow.
                pass
    del running[process]
    report(0, code if code >= 0 else 128 - code)


def follow(stream, process, kill_wait):
    """Passes signals on. Only the first node decides about them, so that each comes once."""
    with contextlib.suppress(OSError):
        for number in iter(lambda: stream.read(1), b""):
            kill(process, number[0])
    # The caller is gone, or the connection.
    if process in running:
        running[process] or kill(process, signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired):
            since = running.get(process) or time.monotonic()
            process.wait(since + kill_wait - time.monotonic())
        kill(process, signal.SIGKILL)


def kill(process, number):
    if process.poll() is not None:
        return
    if number not in [signal.SIGINT, signal.SIGTERM]:
        os.killpg(process.pid, number)
        return
    running[process] = running.get(process) or time.monotonic()
    # As on the first node, the workers of a program get it only when that has ended.
    asked = with_wrapped(process.pid)
    for pid in asked:
        with contextlib.suppress(OSError):
            os.kill(pid, number)
    start(kill_rest, process.pid, asked)


def with_wrapped(pid: int) -> list:
    """A process and, if it is a shell or a launcher, the commands that it runs."""
    with contextlib.suppress(OSError):
        name = os.path.basename(os.readlink(f"/proc/{pid}/exe"))
        if name.startswith("python"):
            words = os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).split("\0")[1:]
            name = os.path.basename(next((it for it in words if not it.startswith("-")), ""))
        lists = Path(f"/proc/{pid}/task").glob("*/children") if name in SHELLS + LAUNCHERS else []
        children = [int(child) for listed in lists for child in listed.read_text().split()]
        wrapped = [found for child in children for found in with_wrapped(child)]
        return wrapped if wrapped and name in LAUNCHERS else [pid, *wrapped]
    return []


def kill_rest(group: int, asked: list) -> None:
    """Ends what is left of a process group when these processes have ended."""
    while any(map(is_running, asked)):
        time.sleep(0.05)
    with contextlib.suppress(OSError):
        os.killpg(group, signal.SIGTERM)


def on_signal(number, _):
    """gpuvine ends the job, or warns it."""
    if number in [signal.SIGINT, signal.SIGTERM]:
        start(leave, 128 + number)


def leave(code):
    """Ends this node's part. Usually, the first node ends the commands in time."""
    for seconds in [2, 10]:
        until = time.monotonic() + seconds
        while running and time.monotonic() < until:
            time.sleep(0.05)
        for process, is_told in list(running.items()):
            is_told or kill(process, signal.SIGTERM)
    with contextlib.suppress(OSError):
        idle and write(idle[0], b"\n")
    os._exit(code)


# Commands on the first node.

def call(node, command):
    """Runs a command on another node."""
    # As for any program: `srun ... | head`
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    request = [node, command, dict(os.environ), os.getcwd(), own_outputs]
    os.chdir(bin)
    with socket.socket(socket.AF_UNIX) as caller:
        received = None
        with contextlib.suppress(OSError):
            caller.connect("first")
            caller.sendall(json.dumps(request).encode() + b"\n")
            _, received, *_ = caller.recvmsg(1, socket.CMSG_SPACE(4))
    if not received:
        fail(f"node {node} does not answer")
    connection = socket.socket(fileno=struct.unpack("i", received[0][2])[0])
    # gpuvine sends SIGINT only to programs that handle it, and others of the step may do that.
    signal.signal(signal.SIGINT, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
    start(pass_on, connection)
    with contextlib.suppress(OSError), connection.makefile("rb") as stream:
        while True:
            kind, number = struct.unpack(">BI", stream.read(5).ljust(5, b"\xff"))
            if kind == 0:
                return number
            if kind > 2:
                break
            os.write(kind, stream.read(number))
    fail(f"lost the connection to node {node}")


def pass_on(connection):
    while True:
        with contextlib.suppress(OSError):
            connection.send(bytes([signal.sigwait(SIGNALS)]), socket.MSG_NOSIGNAL)


def link():
    """Containers lack the path that leads to the working directory on all nodes. `mpirun` needs one."""
    with contextlib.suppress(KeyError, FileExistsError):
        os.symlink(work, os.environ["RAY_TMPDIR"])


role, arguments = sys.argv[1], sys.argv[2:]
with contextlib.suppress(OSError):
    # Scripts may end all programs with the name `python`.
    Path("/proc/self/comm").write_text("gpuvine-nodes")
own_outputs = [identity(1), identity(2)]
nodes = Path(os.environ["GPUVINE_HOSTFILE"]).read_text().split()[::2]
if role == "srun":
    sys.exit(call(arguments[0], ["srun"] + arguments[1:]))
if role == "ssh":
    # Open MPI writes it for the shell of the user. Its daemon must not leave the job.
    shell = "csh" if os.environ.get("SHELL", "").endswith("csh") else "sh"
    line = " ".join(arguments[1:]).replace(" --daemonize", "")
    if arguments[0] == nodes[0]:
        # Open MPI does not know all addresses of this machine.
        os.execvp(shell, [shell, "-c", line])
    code = call(arguments[0], [shell, "-c", line])
    if code == 127:
        fail(f"{arguments[0]} needs the same version of Open MPI as the first node")
    sys.exit(code)
address = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
link()
first(int(arguments[0])) if role == "first" else other()
