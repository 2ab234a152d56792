"""Decides when to give up on a silent node.

If an expected reply does not come, the session first sends a ping, and then leaves the node. With several nodes, that
takes a second or two, since another node may have become the primary. A single node gets more time.
"""

from enum import Enum

CONNECT_MS = 5_000  # the timeout for connecting, and for the reply to `hello`
# The longest wait for the reply to `hello` from a broker with a single node. Retrying sooner would only add to its
# load.
LONE_CONNECT_MAX_MS = 20_000
SILENCE_MS = 5_000  # with a single node, ping it after this much silence, and reconnect after twice as much
CLUSTER_CONNECT_MS = 1_000  # with several nodes, the minimum timeout for `hello`; it grows as an outage lasts longer
# The minimum handshake timeout with several nodes. It is short, so that a frozen first node does not cost each new
# client a second. ZeroMQ does the handshake outside the broker's main loop, so a node that is merely busy still answers
# in time.
CLUSTER_HANDSHAKE_MS = 200
# With several nodes, ping the current node after this much silence. The time doubles whenever the client leaves a
# silent node, to allow for slow networks.
CLUSTER_SILENCE_MS = 750
SILENCES_MAX = 3  # CLUSTER_SILENCE_MS is doubled at most this many times


class SilenceAction(Enum):
    """What to do about a silent node."""

    WAIT = "wait"
    PROBE = "probe"
    LEAVE = "leave"


class FailureDetector:
    """Tracks how long the current node has been silent. `lone` means that there is no other node to try."""

    def __init__(self, lone: bool, now_ms: int) -> None:
        self.lone = lone
        self.check_ms = SILENCE_MS if lone else CLUSTER_SILENCE_MS // 3  # how often to check while a reply is expected
        self._received_ms = now_ms
        self._probed_ms: int | None = None
        self._silences = 0  # how many nodes in a row the client has left because they were silent

    @property
    def silence_ms(self) -> int:
        """How long a node may be silent before it gets a ping, and how long it then has to answer the ping."""
        return SILENCE_MS if self.lone else CLUSTER_SILENCE_MS << min(self._silences, SILENCES_MAX)

    def handshake_ms(self, outage_ms: int) -> int:
        """Return the handshake timeout. `outage_ms` is the time since the last working connection was lost.

        The timeout grows with the outage, so that a slow network eventually succeeds.
        """
        return CONNECT_MS if self.lone else min(CONNECT_MS, max(CLUSTER_HANDSHAKE_MS, outage_ms))

    def connect_ms(self, outage_ms: int) -> int:
        """Return the timeout for the reply to `hello`. `outage_ms` is the time since the last connection was lost."""
        if self.lone:
            return min(LONE_CONNECT_MAX_MS, max(CONNECT_MS, outage_ms))
        return min(CONNECT_MS, max(CLUSTER_CONNECT_MS, outage_ms // 4))

    def on_received(self, now_ms: int) -> None:
        """Record that a message has arrived from the node."""
        self._received_ms = now_ms
        self._probed_ms = None

    def on_data_moved(self, since_ms: int) -> None:
        """Record that data has crossed the connection after `since_ms`, so that replies may be waiting behind it."""
        if since_ms > self._received_ms:
            self.on_received(since_ms)

    def on_answered(self, now_ms: int) -> None:
        """Record that a request has succeeded. This also resets the silence timeout to its initial value."""
        self._received_ms = now_ms
        self._probed_ms = None
        self._silences = 0

    def judge(self, expected_ms: int, now_ms: int, grace_ms: int = 0) -> SilenceAction:
        """Decide whether to keep waiting, ping the node, or disconnect. A reply has been due since `expected_ms`.

        The reply to the ping may take `grace_ms` longer than usual, because it waits behind large messages.
        """
        if now_ms - max(expected_ms, self._received_ms) <= self.silence_ms:
            return SilenceAction.WAIT
        if self._probed_ms is None:
            self._probed_ms = now_ms
            return SilenceAction.PROBE
        if now_ms - self._probed_ms <= self.silence_ms + grace_ms:
            return SilenceAction.WAIT
        self._silences += 1
        return SilenceAction.LEAVE
