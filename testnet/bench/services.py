"""Compares `gpuvine connect` with a direct connection and with `ssh -L`, in turn."""

import asyncio
import contextlib
import os
import statistics
import sys
import time
from collections import defaultdict

from mesh import until
from serving_mesh import TOOLS, call, free_port, started

# GET /PIECES/BYTES/MILLISECONDS
SERVER = """
import asyncio, sys
async def answer(reader, writer):
    try:
        while True:
            path = (await reader.readuntil(b"\\r\\n\\r\\n")).split()[1].split(b"/")[1:]
            pieces, size, pause = map(int, path) if len(path) == 3 else (1, 1, 0)
            head = b"HTTP/1.1 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n" % (pieces * size)
            for _ in range(pieces):
                writer.write(head + bytes(size))
                head = b""
                await writer.drain()
                await asyncio.sleep(pause / 1000)
    except (EOFError, OSError):
        writer.close()
async def main():
    await (await asyncio.start_server(answer, "127.0.0.1", sys.argv[1], backlog=1024)).serve_forever()
asyncio.run(main())
"""


async def client(port, shape, requests, keeps):
    """The times until the first byte of each answer."""
    times, writer = [], None
    for _ in range(requests):
        began = time.perf_counter()
        if not writer or not keeps:
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET /%d/%d/%d HTTP/1.1\r\nHost: localhost\r\n\r\n" % shape)
        assert b" 200 " in await reader.readuntil(b"\r\n\r\n")
        times.append(time.perf_counter() - began)
        for _ in range(shape[0]):
            await reader.readexactly(shape[1])
        if not keeps:
            writer.close()
    writer.close()
    return times


async def measure(port, streams, *work):
    began = time.perf_counter()
    times = await asyncio.gather(*(client(port, *work) for _ in range(streams)))
    first = statistics.median(time for own in times for time in own)
    return 1000 * first, time.perf_counter() - began


def figures(port):
    def run(*work):
        return asyncio.run(measure(port, *work))

    yield "first byte, new connection, ms", run(1, (1, 100, 0), 50, False)[0]
    yield "first byte, kept connection, ms", run(1, (1, 100, 0), 50, True)[0]
    first, total = run(256, (50, 200, 20), 1, False)
    yield "first byte, 256 new at once, ms", first
    yield "256 streams of 50 tokens in 1 s, s", total
    yield "128 MiB in 1 stream, s", run(1, (2048, 65536, 0), 1, False)[1]
    yield "128 MiB in 256 streams, s", run(256, (8, 65536, 0), 1, False)[1]


def answers(port):
    with contextlib.suppress(OSError):
        return call(port, "/health")[0] == 200


def ssh_to(lab, target):
    key, port, local = lab.root / "key", free_port(), free_port()
    lab.start(["ssh-keygen", "-qN", "", "-t", "ed25519", "-f", key]).output()
    os.makedirs("/run/sshd", exist_ok=True)
    settings = [f"-oAuthorizedKeysFile={key}.pub", "-oStrictModes=no", "-oPidFile=none"]
    settings += [f"-oListenAddress=127.0.0.1:{port}", "-oUsePAM=yes", "-h", key]
    lab.start(["/usr/sbin/sshd", "-De", "-f/dev/null", *settings]).until_printed("listening")
    settings = ["-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null", "-i", key]
    # Only a session with a terminal switches Nagle's algorithm off at both ends.
    lab.start(["ssh", "-tt", *settings, f"-p{port}", f"-L{local}:127.0.0.1:{target}", "127.0.0.1"])
    until("ssh forwards", lambda: answers(local), 30)
    return local


def starts(lab, results):
    server = [TOOLS / "llama/bin/llama-server", "-m", TOOLS / "smol.gguf", "-t", 1, "-c", 512]
    lab.typed("ada", "serve", "--name=smol", "--idle=1s", *server, "--port", "{port}").output()
    through = lab.connect("ada", "smol")
    for _ in range(5):
        lab.until_free()
        port, began = free_port(), time.perf_counter()
        alone = lab.start([*server, "--port", port])
        while not answers(port):
            time.sleep(0.005)
        results["direct"].append(time.perf_counter() - began)
        alone.kill()
        began = time.perf_counter()
        assert answers(through)
        results["gpuvine"].append(time.perf_counter() - began)


with started(1) as lab:
    port = free_port()
    command = [sys.executable, "-c", SERVER, port]
    lab.typed("ada", "serve", "--name=bench", "-G0", "--port", port, *command).output()
    ways = {"direct": port, "ssh -L": ssh_to(lab, port), "gpuvine": lab.connect("ada", "bench")}
    results = defaultdict(lambda: defaultdict(list))
    for way in [*ways] * 5:
        for name, value in figures(ways[way]):
            results[name][way].append(value)
    if (TOOLS / "smol.gguf").exists():
        starts(lab, results["start of llama-server from zero, s"])
    print("| median of 5 |", " | ".join(ways), "|\n" + "| --- " * 4 + "|")
    for name, values in results.items():
        cells = [f"{statistics.median(values[way]):.2f}" if values[way] else "" for way in ways]
        print(f"| {name} |", " | ".join(cells), "|")
    lab.daemons.clear()
