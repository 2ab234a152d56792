"""Decides which requests go into the audit log, and records who sent them.

This runs on the primary, because only the primary knows the keys and addresses of clients. A change to users, queues or
nodes carries its audit record in the same log entry, so neither exists without the other. Operations on messages and on
a user's own jobs are not recorded.

Refused requests are aggregated per user and operation for a minute, so that they cannot flood the log. A failover loses
the totals of the last minute.

An `Act` is the content of one audit record. A `route` names a client's connection.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Any

from ...common.errors import PermissionDenied, Unauthenticated
from ...peers import commands as cmd
from ...protocol.access import ADMINS, HOLDER, PASSWORD, TOKEN
from ...protocol.operations import MESSAGE, OPERATIONS
from ...protocol.users.audit import CONNECT, FURTHER, HANDSHAKE, Act, fingerprint, shorten_args
from ..requests.permissions import OWNERSHIP_CHECKS
from ..state.access import Caller
from .client_connections import ClientConnections
from .turn_context import TurnContext

SUM_MS = 60_000
# The most senders (key and address) whose refused requests are counted separately. Further senders share one count per
# user.
SENDERS_MAX = 20
OTHERS = "others"  # The address in an audit record that combines the refused requests of senders beyond SENDERS_MAX.
# The most operations per sender whose refusals are counted separately. Further operations share one count.
OPS_MAX = 10
# Operations that grant rights or stop the broker. Their refusals are always counted separately, so that an attacker
# cannot hide them among other requests.
SEPARATELY_COUNTED = frozenset(op for op, operation in OPERATIONS.items() if operation.rule == ADMINS) | {
    "key_add",
    "key_remove",
}
# Operations on messages, rows and saved values, which are never recorded in the audit log.
DATA = ("append", "call", "transact", "hold", "job_save", "job_keep", "reclaim", "value_put", "value_release")
# Request arguments that contain user data. They are omitted from audit records.
CONTENTS = {*MESSAGE, "messages", "ended", "records", "saved", "ids", "tenant_ids", "groups", "answers"}
RECORDED = frozenset(
    op for op, operation in OPERATIONS.items() if operation.is_counted and operation.rule != HOLDER and op not in DATA
)


class AuditRecorder:
    """Creates audit records on the primary. `due_ms` is when `write_sums` should next record the refused requests."""

    def __init__(self, context: TurnContext, connections: ClientConnections) -> None:
        self.due_ms = 0
        self._context = context
        self._connections = connections
        # The totals of refused requests, keyed by sender and then by operation.
        self._sums: dict[tuple[Any, ...], dict[str, Act]] = {}
        context.surroundings.take_refused()  # Discard handshakes that were refused before this node became the primary.

    # -- successful requests -----------------------------------------------------------------------------------------

    def make_record(self, route: bytes, caller: Caller, op: str, args: Mapping[str, Any]) -> Act | None:
        """Return the audit record to write if this request succeeds. `op` must be in RECORDED.

        Returns None if the request concerns only the user's own jobs or groups.
        """
        if op in OWNERSHIP_CHECKS and OWNERSHIP_CHECKS[op](self._context.state, caller.user, args):
            return None
        return self._make_bare_record(route, caller, op)._replace(args=shorten_args(self._describe_args(op, args)))

    def record_new_origin(self, route: bytes, caller: Caller) -> None:
        """Add an audit record for a new connection if its key has never been used from that host before."""
        act = self._make_bare_record(route, caller, CONNECT)
        if self._context.state.audit.is_new_origin(act):
            self._context.propose(0, 0, cmd.AddRecord(), act=act)

    def _make_bare_record(self, route: bytes, caller: Caller, op: str) -> Act:
        """Build the audit record for an operation, without its arguments."""
        public = self._connections.keys.get(route, b"")
        key = self._connections.key_of(route)
        token_name = "" if key is None or key.kind != TOKEN else key.name  # Only tokens have a name.
        user = caller.user_name
        return Act(
            user,
            caller.kind,
            token_name,
            self._context.surroundings.host_of(route),
            op,
            {},  # The operation's arguments.
            fingerprint=_fingerprint_of(public, caller.kind),
        )

    def _describe_args(self, op: str, args: Mapping[str, Any]) -> dict[str, Any]:
        """Return the request arguments for an audit record, adding readable names for keys and session ids."""
        defaults = OPERATIONS[op].defaults if op in OPERATIONS else {}
        # Leave out user data, empty values and arguments that have their default.
        recorded = {
            name: value
            for name, value in args.items()
            if name not in CONTENTS and value not in (None, {}) and (name not in defaults or value != defaults[name])
        }

        # Add who owns a removed key, the fingerprint of a key, and who is behind a kicked session.
        access = self._context.state.access
        sessions = self._context.state.sessions
        if op == "key_remove" and (key := access.keys.get(args.get("public", b""))) is not None:
            recorded |= {"user": access.users[key.user].name, "kind": key.kind, "name": key.name}
        # A key of unknown kind is treated as a password, whose fingerprint must not be recorded.
        if key_fingerprint := _fingerprint_of(args.get("public"), recorded.get("kind", PASSWORD)):
            recorded["fingerprint"] = key_fingerprint
        if op == "client_kick" and (session := sessions.get(args["session"])) is not None:
            user = access.users.get(session.user)
            recorded |= {"client": session.client, "user": None if user is None else user.name}
        return recorded

    # -- refused requests --------------------------------------------------------------------------------------------

    def count_refusal(self, route: bytes, caller: Caller, op: str, args: Mapping[str, Any]) -> None:
        """Count a request that was refused with PermissionDenied."""
        self._add(self._make_bare_record(route, caller, op)._replace(outcome=PermissionDenied.__name__), args)

    def _add(self, act: Act, args: Mapping[str, Any]) -> None:
        """Count a refused request under its sender and operation.

        The combined audit record keeps the arguments of the first refused request.
        """
        sender: tuple[Any, ...] = act.user, act.kind, act.key, act.address, act.fingerprint
        # There are too many senders, so count this sender under OTHERS, without its key and arguments.
        if sender not in self._sums and len(self._sums) >= SENDERS_MAX:
            act = Act(act.user, None, "", OTHERS, act.op, {}, act.outcome, act.count)
            args = {}
            sender = act.user, act.outcome, OTHERS
        sums = self._sums.setdefault(sender, {})

        # This sender has too many different operations, so count the rest together under FURTHER.
        if act.op not in sums and act.op not in SEPARATELY_COUNTED and len(sums) >= OPS_MAX:
            act = act._replace(op=FURTHER)
            args = {}

        total = sums.get(act.op)
        if total is None:
            sums[act.op] = act._replace(args=shorten_args(self._describe_args(act.op, args)))
        else:
            sums[act.op] = total._replace(count=total.count + act.count)

    def write_sums(self) -> None:
        """Write audit records for the requests and handshakes that were refused since the last call."""
        for address, count in Counter(self._context.surroundings.take_refused()).items():
            # A refused handshake has no user, key kind, key name or arguments.
            self._add(Act(None, None, "", address, HANDSHAKE, {}, Unauthenticated.__name__, count), {})

        sums = self._sums
        self._sums = {}
        self.due_ms = self._context.now_ms + SUM_MS
        # The two zeros mean that the command has no session and no sequence number.
        for act in (act for by_op in sums.values() for act in by_op.values()):
            self._context.propose(0, 0, cmd.AddRecord(), act=act)


def _fingerprint_of(public: bytes | None, kind: str) -> str:
    """Return a key's fingerprint, or "" for a password key, whose fingerprint could be used to test guesses."""
    return fingerprint(public) if public and kind != PASSWORD else ""
