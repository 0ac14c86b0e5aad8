"""A slow line between two network namespaces, for kernels without netem too.

Usage: wire.py NAMESPACE NAMESPACE MBIT ROUND_TRIP_MS. It gives each an `eth0`, prints a line, and
passes packets until its input ends. Its queue holds one round trip, and drops what does not fit.
"""

import collections
import ctypes
import fcntl
import os
import select
import struct
import sys
import time

TUNSETIFF, TUN_WITHOUT_HEADERS = 0x400454CA, 0x1001


def plug(namespace):
    with open(f"/run/netns/{namespace}") as file:
        assert ctypes.CDLL(None).setns(file.fileno(), 0) == 0
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"eth0", TUN_WITHOUT_HEADERS))
    return device


def main():
    ends = [plug(name) for name in sys.argv[1:3]]
    rate, round_trip = float(sys.argv[3]) * 1e6 / 8, float(sys.argv[4]) / 1000
    queues = {end: collections.deque() for end in ends}
    free_at = dict.fromkeys(ends, 0.0)
    print(flush=True)
    while True:
        waits = [queue[0][0] - time.monotonic() for queue in queues.values() if queue]
        ready = select.select([0, *ends], [], [], max(0, min(waits, default=60)))[0]
        if 0 in ready:
            return
        now = time.monotonic()
        for end, other in (ends, ends[::-1]):
            packet = os.read(end, 2048) if end in ready else None
            if packet and free_at[end] - now < round_trip:
                free_at[end] = max(now, free_at[end]) + len(packet) / rate
                queues[end].append((free_at[end] + round_trip / 2, packet))
            while queues[end] and queues[end][0][0] <= now:
                try:
                    os.write(other, queues[end].popleft()[1])
                except OSError:
                    pass  # That end is down.


if __name__ == "__main__":
    main()
