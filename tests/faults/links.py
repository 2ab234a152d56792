"""Links of limited speed between the hosts of `namespaces.py`, and a delay for kernels that lack netem.

`delay` runs in a process of its own, and copies all frames between two interfaces.
"""

import contextlib
import json
import select
import socket
import subprocess
import sys
import time
from collections import deque

from faults.namespaces import Hosts, run

ALL_PROTOCOLS, SOL_PACKET, PACKET_VNET_HDR, SO_RCVBUFFORCE = 3, 263, 15, 33
FRAME_MAX = 1 << 17


class Links(Hosts):
    """Five hosts on a switch."""

    nodes = (1, 2, 3, 4, 5)

    def limit(self, rate, *nodes):
        """Limit the links of these hosts in both directions, for example to "100mbit"."""
        bucket = ["root", "tbf", "rate", rate, "burst", "256kb", "latency", "20ms"]
        for node in nodes:
            self._in(node, "tc", "qdisc", "replace", "dev", "e0", *bucket)
            run("tc", "qdisc", "replace", "dev", f"{self._prefix}v{node}", *bucket)

    def count_received(self, node):
        """Return how many bytes have reached a host."""
        shown = subprocess.check_output([*self.inside(node), "ip", "-json", "-stats", "link", "show", "e0"])
        return json.loads(shown)[0]["stats64"]["rx"]["bytes"]

    @contextlib.contextmanager
    def delaying(self, node, delay_ms):
        """Delay everything that a host sends or receives."""
        port, near, far = (f"{self._prefix}{kind}{node}" for kind in "vde")
        with contextlib.ExitStack() as stack:
            run("ip", "link", "add", near, "type", "veth", "peer", "name", far)
            stack.callback(run, "ip", "link", "del", near)
            run("ip", "link", "set", port, "nomaster")
            run("ip", "link", "set", near, "up")
            run("ip", "link", "set", far, "master", f"{self._prefix}b", "up")
            code = f"import sys; sys.path[:] = {sys.path}; from faults.links import delay; delay(*sys.argv[1:])"
            relay = stack.enter_context(subprocess.Popen([sys.executable, "-c", code, port, near, str(delay_ms)]))
            stack.callback(relay.kill)
            yield


def delay(first, second, delay_ms):
    ends = []
    for name in (first, second):
        end = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
        end.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)  # The kernel leaves checksums and segmentation for later.
        end.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 32 << 20)
        end.bind((name, ALL_PROTOCOLS))
        ends.append(end)
    waiting = deque()
    while True:
        wait_s = max(0, waiting[0][0] - time.monotonic()) if waiting else None
        for end in select.select(ends, [], [], wait_s)[0]:
            frame, (_, _, kind, *_) = end.recvfrom(FRAME_MAX)
            if kind != socket.PACKET_OUTGOING:
                waiting.append((time.monotonic() + int(delay_ms) / 1000, ends[end is ends[0]], frame))
        while waiting and waiting[0][0] <= time.monotonic():
            _, other, frame = waiting.popleft()
            with contextlib.suppress(OSError):  # A full link drops the frame, as a switch does.
                other.send(frame)
