"""The options of the sockets between nodes, by what they do."""

import pytest
import zmq
from zmq.utils.monitor import parse_monitor_message

from penstock.common.sockets.sockets import Sockets

pytestmark = pytest.mark.slow

LIMIT_MS = 20_000


def test_a_node_that_takes_nothing_more_is_disconnected_and_what_waits_for_it_is_gone() -> None:
    """Otherwise everything that is published would stay in the memory of the primary."""
    context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
    frozen = zmq.Context()
    pub = Sockets(context, election_ms=100, frame_max=1 << 24, keys=None).open(zmq.XPUB, 1000)
    sub = frozen.socket(zmq.SUB)
    try:
        monitor = pub.get_monitor_socket(zmq.EVENT_DISCONNECTED)
        pub.bind("tcp://127.0.0.1:0")
        for option, value in ((zmq.RCVHWM, 1), (zmq.RCVBUF, 4096), (zmq.SUBSCRIBE, b"")):
            sub.setsockopt(option, value)
        sub.connect(pub.getsockopt(zmq.LAST_ENDPOINT))
        assert pub.poll(LIMIT_MS), "it has subscribed"
        for _ in range(100):
            pub.send(bytes(1 << 20))
        assert monitor.poll(LIMIT_MS), "the connection ends"
        assert parse_monitor_message(monitor.recv_multipart())["event"] == zmq.EVENT_DISCONNECTED
    finally:
        pub.disable_monitor()
        for each in (context, frozen):
            each.destroy(linger=0)
