"""Lists what stops working when a user is deleted, and transfers it to another user."""

import time
from collections.abc import Container, Iterable, Iterator, Sequence
from itertools import chain, count
from typing import TYPE_CHECKING, Final, NamedTuple

from ...common.errors import InvalidArgument
from ...common.units import count_text
from ...protocol.access import ADMIN, ISSUE, PULL, PUSH, Grant

if TYPE_CHECKING:
    from ...client import Client
    from ...client.types.info import PoolInfo, ScheduleInfo
    from ...client.types.users import ClientInfo, TokenInfo, UserInfo

# The most schedules, tokens, pools or clients that are listed, for each of these types, before a user is deleted.
LISTED_MAX: Final = 20
LOGIN: Final = "login"  # The `kind` of a client that has connected with a user's login rather than with a token.


class Belongings(NamedTuple):
    """The schedules, tokens, clients and pools that belong to a user.

    `tokens` omits the expired tokens that other tokens have issued, because a scheduler leaves one behind for each job.
    `clients` are the currently connected clients, including the `pools`.
    """

    schedules: Sequence[ScheduleInfo]
    tokens: Sequence[TokenInfo]
    clients: Sequence[ClientInfo]
    pools: Sequence[PoolInfo]

    @classmethod
    def fetch(cls, client: Client, user: str) -> Belongings:
        now_ms = round(time.time() * 1000)
        return cls(
            [schedule for schedule in client.schedules.list() if schedule.user == user],
            [token for token in client.users.tokens(user) if token.issuer is None or _is_unexpired(token, now_ms)],
            [connection for connection in client.users.clients() if connection.user == user],
            [pool for pool in client.pools() if pool.user == user],
        )

    def format_lines(self) -> Iterator[str]:
        """Yield a line of text for each schedule, token, pool and connection, to show before the user is deleted."""
        pool_client_ids = {pool.client for pool in self.pools}
        yield from _limit_lines(
            f"the schedule {schedule.name}, which creates jobs in {schedule.queue}" for schedule in self.schedules
        )
        yield from _limit_lines(f"the token {token.name} for {_format_scope(token)}" for token in self.tokens)
        yield from _limit_lines(
            f"the pool {pool.name} on {pool.host}, which works on {', '.join(pool.queues)} and has "
            f"{count_text(pool.in_hand)} jobs" for pool in self.pools
        )  # fmt: skip
        # List the other connections. Multiplying a string by a boolean keeps it only if the boolean is true.
        yield from _limit_lines(
            f"the connection of {client.name}"
            + (f", which has {count_text(client.leased)} messages" * bool(client.leased))
            for client in self.clients
            if client.id not in pool_client_ids
        )

    def names(self) -> dict[str, list[str]]:
        """Return the names of the user's schedules, tokens, clients and pools, by type, for machine-readable output."""
        names_by_kind = {kind: [item.name for item in getattr(self, kind)] for kind in self._fields}
        return {kind: names for kind, names in names_by_kind.items() if names}


def _is_unexpired(token: TokenInfo, now_ms: int) -> bool:
    return token.expires_ms is None or token.expires_ms > now_ms


def _format_scope(token: TokenInfo) -> str:
    return "all that the user may" if token.scope is None else ", ".join(token.scope)


def _limit_lines(lines: Iterable[str]) -> Iterator[str]:
    all_lines = [*lines]
    yield from all_lines[:LISTED_MAX]
    if all_lines[LISTED_MAX:]:
        yield f"{len(all_lines) - LISTED_MAX} more of these"


# -- handing over ------------------------------------------------------------------------------------------------------


def hand_over(client: Client, belongings: Belongings, user: str, heir: str) -> dict[str, str]:
    """Transfer the schedules of `user` to `heir`, and create replacement tokens for `heir`.

    One token is created for each old token, and one for each host whose pools use a login. Return the new tokens, keyed
    by the names of the old ones. The old tokens stay valid.

    Raise NotFound if `heir` does not exist, and InvalidArgument if `heir` lacks the necessary rights. Nothing is
    changed in either case.
    """
    users = {info.name: info for info in client.users.list()}
    heir_info = users.get(heir) or client.users.get(heir)  # `client.users.get` raises NotFound for an unknown user.
    _check_hand_over(client, belongings, users, users[user], heir_info)

    for schedule in belongings.schedules:
        client.schedules.give(schedule.name, heir)

    # Replace each unexpired token with one that has the same scope and expiry time.
    now_ms = round(time.time() * 1000)
    used_names = {heir_token.name for heir_token in client.users.tokens(heir)}
    new_tokens: dict[str, str] = {}
    for token in belongings.tokens:
        if _is_unexpired(token, now_ms):
            remaining_ms = None if token.expires_ms is None else token.expires_ms - now_ms
            name = _choose_free_name(token.name, user, used_names)
            # The lifetime is in seconds, and stays None for a token that never expires.
            new_tokens[token.name] = client.users.add_token(
                name, token.scope, remaining_ms and remaining_ms / 1000, heir
            )
            used_names.add(name)

    # A pool that runs with the user's login has no token to replace, so create one for the queues of each host.
    for host, queues in _find_login_pool_queues(belongings).items():
        name = _choose_free_name(f"pool-{host}", user, used_names | new_tokens.keys())
        new_tokens[name] = client.users.add_token(name, [f"{PULL}:{queue}" for queue in sorted(queues)], user=heir)
    return new_tokens


def _check_hand_over(
    client: Client, belongings: Belongings, users: dict[str, UserInfo], user: UserInfo, heir: UserInfo
) -> None:
    """Raise InvalidArgument unless `heir` can take over the schedules, tokens and pools of `user`.

    `heir` must be another user who is not disabled, and `user` must not be the last admin. `heir` also needs each grant
    that the belongings use and that `user` has.
    """
    if heir.name == user.name or heir.disabled:
        reason = "is disabled" if heir.disabled else "is the user being deleted"
        raise InvalidArgument(f"{heir.name} {reason}", "name the user who takes over")
    if ADMIN in user.roles and not any(
        ADMIN in other_user.roles and not other_user.disabled for other_user in users.values() if other_user != user
    ):
        raise InvalidArgument(f"{user.name} is the last admin", "give another user the role admin first")

    roles = {role.name: [*map(Grant.parse, role.grants)] for role in client.users.roles()}
    # Collect the grants of all roles, for each of the two users.
    user_grants, heir_grants = ([*chain.from_iterable(roles[name] for name in person.roles)] for person in (user, heir))
    missing = [
        str(grant)
        for grant in _list_needed_grants(belongings)
        if _covers(user_grants, grant) and not _covers(heir_grants, grant)
    ]
    if missing:
        raise InvalidArgument(
            f"{heir.name} lacks rights needed to take over from {user.name}: {', '.join(missing)}",
            f"put these grants into a role, and give the role to {heir.name}: penstock role set NAME "
            f"{' '.join(missing)}",
        )


def _list_needed_grants(belongings: Belongings) -> dict[Grant, None]:
    """Return the grants that the user's schedules, tokens and pools need, without duplicates."""
    needed = [Grant(PUSH, schedule.queue) for schedule in belongings.schedules]
    needed += [Grant.parse(text) for token in belongings.tokens for text in token.scope or ()]
    needed += [
        Grant(PULL, queue) for queues in _find_login_pool_queues(belongings).values() for queue in sorted(queues)
    ]
    return dict.fromkeys(grant for grant in needed if grant.right != ISSUE)


def _covers(grants: Iterable[Grant], needed: Grant) -> bool:
    return any(grant.includes(needed) for grant in grants)


def _find_login_pool_queues(belongings: Belongings) -> dict[str, set[str]]:
    """Return, for each host, the queues of the pools that run with the user's login rather than a token."""
    logins = {client.id for client in belongings.clients if client.kind == LOGIN}
    queues_by_host: dict[str, set[str]] = {}
    for pool in belongings.pools:
        if pool.client in logins:
            queues_by_host.setdefault(pool.host, set()).update(pool.queues)
    return queues_by_host


def _choose_free_name(name: str, user: str, used_names: Container[str]) -> str:
    names: Iterable[str] = chain((name, f"{name} of {user}"), (f"{name} of {user} {number}" for number in count(2)))
    return next(candidate for candidate in names if candidate not in used_names)
