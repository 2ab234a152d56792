"""Answers requests about this node and its cluster. Every node answers them itself, even a replica."""

from collections.abc import Callable
from itertools import islice
from typing import Any

from ...common.errors import NoQuorum, NotPrimary, PenstockError
from ..requests import membership
from ..state.schedules import STOPPED_LISTED_MAX
from .blocking_requests import BlockingRequests
from .checkpoint_policy import CheckpointPolicy, CheckpointRequest
from .client_connections import ClientConnections, nodes_for_clients
from .turn_context import TurnContext

NODE_OPERATIONS = ("ping", "status", "cluster", "crash", "snapshot")
SLOW_DISK_MS = 2_000  # A disk is slow if the slow commits of the last minute took this long together.


class AboutNode:
    """Answers requests about this node, such as `ping` and `status`.

    `crash` is set when a client has asked the node to crash as a test.
    """

    def __init__(
        self,
        context: TurnContext,
        connections: ClientConnections,
        blocking: BlockingRequests,
        checkpoint_policy: CheckpointPolicy,
        is_thinning: Callable[[], bool],
    ) -> None:
        self._is_thinning = is_thinning  # Returns whether the node is removing unneeded bodies from old log entries.
        self.context = context
        self.raft = context.raft
        self.surroundings = context.surroundings
        self.connections = connections
        self.blocking = blocking
        self.checkpoint_policy = checkpoint_policy
        self.crash = False

    def answer(self, route: bytes, sequence: int, op: str, extra_fields: dict[str, Any]) -> None:
        """Answer one of NODE_OPERATIONS.

        `route` names the client's connection. `extra_fields` are added to the reply.
        """
        context = self.context
        if op == "snapshot":  # The reply is sent once the checkpoint is on disk.
            used_bytes = context.disk.usage()["used_bytes"]
            floor = self.raft.log.floor
            self.checkpoint_policy.add_request(CheckpointRequest(route, sequence, context.now_ms, used_bytes, floor))
            return

        if op == "ping":
            body: dict[str, Any] = {
                "now_ms": context.wall_ms, "revision": self.connections.revision, "applied": context.state.applied,
            }  # fmt: skip
            # Include the nodes' addresses and public keys, because clients need a new node's key to connect to it.
            if context.state.access.realm:  # The broker has users.
                body |= self.connections.describe_nodes()
        elif op == "status":
            body = self._status()
        elif op == "crash":
            self.crash = True
            body = {}
        else:
            # The remaining operation is "cluster".
            free_bytes = {**context.cluster_room.reported, self.raft.node: context.disk.room_bytes()}
            surroundings = self.surroundings
            body = membership.cluster_info(
                self.raft, context.state, surroundings.connected, surroundings.refusals, free_bytes, context.clock_ms
            )
            if warning := membership.explain_ignored_peers(self.raft, context.state, surroundings.addresses):
                body["warning"] = warning

        context.reply(route, sequence, body | extra_fields)

    def answer_checkpoints(self) -> None:
        """Reply to the clients whose requested checkpoint has been written to disk."""
        context = self.context
        floor = self.raft.log.floor
        policy = self.checkpoint_policy
        for request in policy.finished:
            freed_bytes = max(0, request.used_bytes - context.disk.usage()["used_bytes"])
            # `floor` is the index up to which the log is deleted, so `entries` is the number of newly deleted entries.
            body = {"node": self.raft.node, "applied": policy.covered, "floor": floor}
            body |= {
                "entries": floor - request.floor,
                "freed_bytes": freed_bytes,
                "ms": context.now_ms - request.requested_ms,
            }
            context.reply(request.route, request.sequence, body)
        policy.finished = []

    def not_primary_error(self) -> PenstockError:
        """Build the error for a request that only the primary can answer.

        This is NotPrimary, with the primary's endpoint and public key, if another node is the primary. Otherwise it is
        NoQuorum, with the likely reason why there is no primary.
        """
        primary = self.raft.primary
        state = self.context.state
        surroundings = self.surroundings
        if primary and primary != self.raft.node:  # `primary` is 0 if no primary is known.
            primary_endpoint = self._client_of(primary)
            # A client needs the primary's public key only if the broker has users, which is when it has a realm.
            primary_key = (
                nodes_for_clients(self.raft, state, surroundings.node_info).get(primary_endpoint or "", "")
                if state.access.realm
                else ""
            )
            return NotPrimary(
                f"node {self.raft.node} is a replica",
                "ask the primary",
                primary_endpoint,
                primary_key,
                surroundings.machine,
            )

        node = self.raft.node
        voters = self.raft.members.voters
        reason = "the nodes are connected, but have not elected one"
        hint = "check the nodes' logs, disks and load"
        if node not in voters:
            reason = f"node {node} is not a voter"
            hint = "check its log, or ask another node"
        elif missing := ", ".join(
            f"node {voter}" for voter in voters if voter != node and voter not in surroundings.connected
        ):
            reason = f"node {node} cannot reach {missing}"
            hint = "start the nodes that are down, or repair the network"
        return NoQuorum(f"no primary is known: {reason}", hint)

    def _client_of(self, node: int) -> str | None:
        address = self.raft.addresses.get(node) or self.context.state.addresses.get(node)
        return address.client if address is not None else None

    def _status(self) -> dict[str, Any]:
        """Return the reply to a `status` request: this node's role, storage, statistics and problems."""
        context = self.context
        state = self.context.state
        node_info = self.surroundings.node_info
        failed = context.applier.failed
        primary = node_info["primary"] if self.raft.is_primary else self._client_of(self.raft.primary)
        counters = {**vars(context.counters), "internal_errors": context.errors.count}
        activity = {"refuses_results": context.refuses_results, "thinning": self._is_thinning()}
        # The durations of the slow disk commits of the last minute.
        # `latest_slow` and `commit_times` are popped from the counters, because the reply has them in another form.
        slow_commits_ms = [
            round(ms) for at_ms, ms in counters.pop("latest_slow") if abs(context.wall_ms - at_ms) < 60_000
        ]
        # These fields are included only if there is a problem.
        troubles = {
            "slow_disk_ms": max(slow_commits_ms) if sum(slow_commits_ms) >= SLOW_DISK_MS else None,
            "failing_pools": self.blocking.pools.failures.list_repeated(context.now_ms),
        }

        return {
            **node_info, "primary": primary, "role": self.raft.role.value, "term": self.raft.term,
            "storage": context.disk.usage() | activity,
            "applied": state.applied, "now_ms": context.wall_ms,
            "uptime_ms": context.clock_ms - node_info["started_ms"],
            "clock": {"ahead_ms": context.clock_ahead_ms, "offset_ms": state.clock.offset_ms},
            "sessions": len(state.sessions), "queues": len(state.queues) - state.queues.topic_count,
            "topics": state.queues.topic_count,
            "schedules": len(state.schedules.by_name),
            "stopped_schedules": [*islice(state.schedules.stopped, STOPPED_LISTED_MAX)],
            "parked": len(self.blocking.waiting),
            "commit_seconds": counters.pop("commit_times").info(), **state.job_figures.total.info(),
            "counters": counters,
            "failed_entry": None if failed is None else [failed.index, failed.title, failed.error],
            "skipped_entries": list(state.skipped.items()),
            **{name: value for name, value in troubles.items() if value},
        }  # fmt: skip
