"""Read requests for users, roles, keys and the audit log."""

import json
from itertools import islice
from typing import Any

from ...common.errors import InvalidArgument, shown
from ...protocol.access import PASSWORD, ROLES, Grants, Scope
from ...protocol.operations import OPERATIONS
from ...protocol.users.audit import OTHER_OPS
from ..commands.access import table_of, user_info, user_of
from ..state.access import AccessTable, Caller
from ..state.state import State
from .key_rights import list_visible_keys
from .payload_reader import PayloadReader, ReadResult
from .proposals import Args


def _format_grants(grants: Grants) -> list[str]:
    return list(map(str, grants))


def _format_scope(scope: Scope) -> list[str] | None:
    return None if scope is None else _format_grants(scope)


def whoami(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """Describe the caller. In the reply, `user` is None for a node's key or if there are no users."""
    if caller is None:  # There are no users.
        return ReadResult({"user": None, "realm": "", "kind": None, "passwords": False})
    user = state.access.users.get(caller.user)
    return ReadResult(
        {
            "user": None if user is None else user.name, "realm": state.access.realm, "kind": caller.kind,
            "roles": [] if user is None else list(user.roles), "grants": _format_grants(caller.grants),
            "scope": _format_scope(caller.scope), "expires_ms": caller.expires_ms,
            "passwords": state.access.has_passwords,
        }
    )  # fmt: skip


def list_users(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    users = sorted(table_of(state).users.values(), key=lambda user: user.name)
    return ReadResult({"items": [user_info(user) for user in users]})


def list_roles(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    roles = [*ROLES.items(), *sorted(table_of(state).roles.items())]
    return ReadResult(
        {
            "items": [
                {"name": name, "grants": _format_grants(grants), "built_in": name in ROLES} for name, grants in roles
            ]
        }
    )


def _token_name(access: AccessTable, token: bytes | None) -> str | None:
    """Return the name of the token with this public key, or None if it does not exist."""
    key = None if token is None else access.keys.get(token)
    return None if key is None else key.name


def list_keys(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """List the keys that the caller may see, optionally for one user only.

    The public key of a password is omitted, because it could be used to test guesses.
    """
    access = table_of(state)
    state.work += len(access.keys)  # Charge the scan to this loop iteration's work budget.
    owner = user_of(state, args["user"]).id if "user" in args else None
    visible_keys = access.keys.keys() if caller is None or caller.is_admin else list_visible_keys(access, caller)

    items: list[dict[str, Any]] = [
        {
            "user": access.users[key.user].name, "kind": key.kind, "name": key.name, "scope": _format_scope(key.scope),
            "created_ms": key.created_ms, "expires_ms": key.expires_ms,
            "public": None if key.kind == PASSWORD else public, "issuer": _token_name(access, key.issuer),
        }
        for public, key in access.keys.items()
        if public in visible_keys and owner in (None, key.user)
    ]  # fmt: skip

    items.sort(key=lambda item: (item["user"], item["created_ms"], item["kind"], item["name"]))
    return ReadResult({"items": items})


def audit(state: State, args: Args, now_ms: int, payload: PayloadReader, caller: Caller | None) -> ReadResult:
    """Scan up to `limit` audit records, and return those that match the request's filters, as they are stored."""
    table_of(state)  # This raises InvalidArgument if the broker has no users.
    log = state.audit
    user = args.get("user")
    ops = args.get("ops")
    key = args.get("key")

    for op in ops or ():
        if op not in OPERATIONS and op not in OTHER_OPS:
            raise InvalidArgument(f"there is no operation {shown(op)}", "`penstock audit list` shows them")

    first = log.first
    if "since_ms" in args:  # Convert the wall-clock time to the log's clock.
        first = log.first_since(args["since_ms"] - state.clock.offset_ms)

    lines: list[str] = []
    for line in islice(log.lines(max(first, args["first"])), args["limit"]):
        # Parse the record only if there is a filter. A key matches by its name or by its fingerprint.
        if (user, ops, key) != (None, None, None):
            record = json.loads(line)
            if user not in (None, record["user"]) or (ops is not None and record["op"] not in ops):
                continue
            if key not in (None, record["key"], record.get("fingerprint")):
                continue
        lines.append(line)
    return ReadResult({"first": first, "end": log.next, "newest": log.newest, "lines": lines})
