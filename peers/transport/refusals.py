"""Reports why two nodes cannot connect, because a wrong or missing key would otherwise look like a dead node.

Both sides report the problem: the node that refuses a key, and the node whose key is refused. Each report is logged at
most once a minute, and `penstock cluster status` shows the reasons under `refusals`.
"""

import errno
import logging
import time

import zmq

from ...common.sockets.curve import REMOVED
from .node_identity import Objection

REPEAT_S = 60.0
LOGGED_MAX = 100  # The maximum number of distinct log messages to remember, so that attackers cannot exhaust memory.
AUTH, PROTOCOL, CLOSED = (
    int(event)
    for event in (
        zmq.EVENT_HANDSHAKE_FAILED_AUTH, zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL, zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    )
)  # fmt: skip
FAILURES = AUTH | PROTOCOL | CLOSED
# Report a problem only after this many aborted handshakes, because a node that shuts down also aborts a few.
CLOSED_MAX = 4
STARTING_S = 15.0  # Aborted handshakes are tolerated for this long, because a starting node listens before it answers.

REMEDIES = {
    Objection.REMOVED: "stop this node, and never use its id again",
    Objection.STRANGER: "if node {me} is new, set join = true in [cluster] and run `penstock cluster add {me}`",
    Objection.OTHER_LIST: "give all nodes the same list, and start them again",
}
KEYS_REMEDY = "give both the same list of [[cluster.peer]] with public keys, and security.curve = true"
JOINING_REMEDY = "this is normal while a host joins; if it lasts, check that `penstock cluster status` lists both nodes"

logger = logging.getLogger("penstock.transport")


class Refusals:
    """Tracks and logs the reasons why this node cannot connect to other nodes."""

    def __init__(self, node: int, has_keys: bool) -> None:
        self.reasons: dict[int, str] = {}  # The reason why there is no connection, by node.
        # Whether hosts add themselves with --join. They may then connect to a node before it has learned of them.
        self.hosts_add_themselves = False
        self._node = node
        self._has_keys = has_keys
        # For each node, the number of consecutive handshakes that closed without a reason, and the time of the first.
        self._closed: dict[int, tuple[int, float]] = {}
        self._logged_s: dict[str, float] = {}  # When each log message was last written.

    def on_connected(self, node: int) -> None:
        """Clear the recorded problem, because the connection to `node` works."""
        self.reasons.pop(node, None)
        self._closed.pop(node, None)

    def on_host_not_found(self, node: int, endpoint: str, reason: str) -> None:
        """Record that the host name of `node` could not be resolved to a working address."""
        self.reasons[node] = reason
        self._log(f"no connection to node {node} at {endpoint}: {reason}")

    def on_handshake_failed(self, node: int, endpoint: str, event: int, status: int) -> None:
        """Record and log why a handshake with `node` failed. `event` and `status` come from libzmq's socket monitor.

        A connection that was simply closed is reported only if that keeps happening.
        """
        if event == CLOSED:  # For this event, `status` is an errno.
            if status not in (errno.EPIPE, errno.ECONNRESET):
                self._closed.pop(node, None)
                return
            now_s = time.monotonic()
            count, first_s = self._closed.get(node, (0, now_s))
            self._closed[node] = count + 1, first_s
            if count + 1 < CLOSED_MAX or now_s < first_s + STARTING_S:
                return

        # Choose the explanation. For a refused key (the event AUTH), `status` is the other node's status code.
        if event == CLOSED and self._has_keys:
            reason = f"it has no key, or its key differs from the public_key that is listed here for node {node}"
            remedy = "correct the list: `penstock init` shows the key on that node"
        elif event == CLOSED:
            reason = "only one of the two nodes uses keys, or it does not admit the system user of this node"
            remedy = f"{KEYS_REMEDY}; or run both as one system user"
        elif event == PROTOCOL:
            reason = "only one of the two nodes uses keys"
            remedy = KEYS_REMEDY
        elif status == REMOVED:
            reason = f"the cluster has removed the node with the key of node {self._node}"
            remedy = (
                "stop this node; if it is a new node that reuses a lost node's key, run `penstock cluster add`. "
                "To come back with --join, move the data directory away first"
            )
        else:
            reason = f"it does not list the key of node {self._node}"
            remedy = "if this node is new, run `penstock cluster add`; otherwise correct its public_key there"
            if self.hosts_add_themselves:
                remedy = JOINING_REMEDY

        self.reasons[node] = reason
        self._log(f"no connection to node {node} at {endpoint}: {reason}; {remedy}")

    def on_objection(self, node: int, objection: Objection | None) -> None:
        """Record and log why `node` does not accept this node as a member. If `objection` is None, clear the reason."""
        if objection is None:
            self.reasons.pop(node, None)
            return
        self.reasons[node] = reason = objection.value.format(me=self._node)
        remedy = REMEDIES[objection].format(me=self._node)
        if objection is Objection.STRANGER and self.hosts_add_themselves:
            remedy = JOINING_REMEDY
        self._log(f"node {node} refuses node {self._node}: {reason}; {remedy}")

    def on_key_refused(self, address: str, key: str, nodes: list[int], is_removed: bool) -> None:
        """Log that this node refused a connection. `nodes` are the likely senders, judging by the key or address."""
        sender = f"node {nodes[0]}" if len(nodes) == 1 else "a node"
        if is_removed:
            reason = f"{sender} was removed from the cluster: stop it"
        elif self.hosts_add_themselves:
            reason = f"no node with this key is listed here: {JOINING_REMEDY}"
        else:
            reason = (
                "no node with this key is listed here: if it is new, run `penstock cluster add`; otherwise correct its "
                "public_key"
            )
        self._log(f"refused {sender} at {address} with the key {key}: {reason}")

    def _log(self, report: str) -> None:
        now_s = time.monotonic()
        if now_s < self._logged_s.get(report, -REPEAT_S) + REPEAT_S:
            return
        self._logged_s = {text: at_s for text, at_s in self._logged_s.items() if now_s < at_s + REPEAT_S}
        if len(self._logged_s) < LOGGED_MAX:
            self._logged_s[report] = now_s
            logger.warning("%s", report)
