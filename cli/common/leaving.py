"""Lists what stops working when a user is deleted, and transfers it to another user."""

from __future__ import annotations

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
    def of(cls, client: Client, user: str) -> Belongings:
        now_ms = round(time.time() * 1000)
        return cls(
            [each for each in client.schedules.list() if each.user == user],
            [each for each in client.users.tokens(user) if each.issuer is None or _lasts(each, now_ms)],
            [each for each in client.users.clients() if each.user == user],
            [each for each in client.pools() if each.user == user],
        )

    def lines(self) -> Iterator[str]:
        """Yield a line of text for each schedule, token, pool and connection, to show before the user is deleted."""
        pools = {pool.client for pool in self.pools}
        yield from _listed(f"the schedule {each.name}, which creates jobs in {each.queue}" for each in self.schedules)
        yield from _listed(f"the token {each.name} for {_allowed(each)}" for each in self.tokens)
        yield from _listed(
            f"the pool {each.name} on {each.host}, which works on {', '.join(each.queues)} and has "
            f"{count_text(each.in_hand)} jobs" for each in self.pools
        )  # fmt: skip
        yield from _listed(
            f"the connection of {each.name}" + (f", which has {count_text(each.leased)} messages" * bool(each.leased))
            for each in self.clients
            if each.id not in pools
        )

    def names(self) -> dict[str, list[str]]:
        """Return the names of the user's schedules, tokens, clients and pools, by type, for machine-readable output."""
        found = {kind: [each.name for each in getattr(self, kind)] for kind in self._fields}
        return {kind: names for kind, names in found.items() if names}


def _lasts(token: TokenInfo, now_ms: int) -> bool:
    return token.expires_ms is None or token.expires_ms > now_ms


def _allowed(token: TokenInfo) -> str:
    return "all that the user may" if token.scope is None else ", ".join(token.scope)


def _listed(lines: Iterable[str]) -> Iterator[str]:
    some = [*lines]
    yield from some[:LISTED_MAX]
    if some[LISTED_MAX:]:
        yield f"{len(some) - LISTED_MAX} more of these"


# -- handing over ------------------------------------------------------------------------------------------------------


def hand_over(client: Client, own: Belongings, user: str, heir: str) -> dict[str, str]:
    """Transfer the schedules of `user` to `heir`, and create replacement tokens for `heir`.

    One token is created for each old token, and one for each host whose pools use a login. Return the new tokens, keyed
    by the names of the old ones. The old tokens stay valid.

    Raise NotFound if `heir` does not exist, and InvalidArgument if `heir` lacks the necessary rights. Nothing is
    changed in either case.
    """
    users = {each.name: each for each in client.users.list()}
    to = users.get(heir) or client.users.get(heir)  # `client.users.get` raises NotFound for an unknown user.
    _check(client, own, users, users[user], to)
    for schedule in own.schedules:
        client.schedules.give(schedule.name, heir)
    now_ms = round(time.time() * 1000)
    taken = {each.name for each in client.users.tokens(heir)}
    made: dict[str, str] = {}
    for token in own.tokens:
        if _lasts(token, now_ms):
            left_ms = None if token.expires_ms is None else token.expires_ms - now_ms
            name = _free_name(token.name, user, taken)
            made[token.name] = client.users.add_token(name, token.scope, left_ms and left_ms / 1000, heir)
            taken.add(name)
    for host, queues in _with_logins(own).items():
        name = _free_name(f"pool-{host}", user, taken | made.keys())
        made[name] = client.users.add_token(name, [f"{PULL}:{queue}" for queue in sorted(queues)], user=heir)
    return made


def _check(client: Client, own: Belongings, users: dict[str, UserInfo], user: UserInfo, heir: UserInfo) -> None:
    if heir.name == user.name or heir.disabled:
        why = "is disabled" if heir.disabled else "is the user being deleted"
        raise InvalidArgument(f"{heir.name} {why}", "name the user who takes over")
    if ADMIN in user.roles and not any(ADMIN in it.roles and not it.disabled for it in users.values() if it != user):
        raise InvalidArgument(f"{user.name} is the last admin", "give another user the role admin first")
    roles = {role.name: [*map(Grant.parse, role.grants)] for role in client.users.roles()}
    before, after = ([*chain.from_iterable(roles[name] for name in each.roles)] for each in (user, heir))
    missing = [str(it) for it in _needed(own) if _covers(before, it) and not _covers(after, it)]
    if missing:
        raise InvalidArgument(
            f"{heir.name} lacks rights needed to take over from {user.name}: {', '.join(missing)}",
            f"put these grants into a role, and give the role to {heir.name}: penstock role set NAME "
            f"{' '.join(missing)}",
        )


def _needed(own: Belongings) -> dict[Grant, None]:
    """Return the grants that the user's schedules, tokens and pools need, without duplicates."""
    needed = [Grant(PUSH, each.queue) for each in own.schedules]
    needed += [Grant.parse(text) for token in own.tokens for text in token.scope or ()]
    needed += [Grant(PULL, queue) for queues in _with_logins(own).values() for queue in sorted(queues)]
    return dict.fromkeys(grant for grant in needed if grant.right != ISSUE)


def _covers(grants: Iterable[Grant], needed: Grant) -> bool:
    return any(grant.includes(needed) for grant in grants)


def _with_logins(own: Belongings) -> dict[str, set[str]]:
    """Return, for each host, the queues of the pools that run with the user's login rather than a token."""
    logins = {each.id for each in own.clients if each.kind == LOGIN}
    found: dict[str, set[str]] = {}
    for pool in own.pools:
        if pool.client in logins:
            found.setdefault(pool.host, set()).update(pool.queues)
    return found


def _free_name(name: str, user: str, taken: Container[str]) -> str:
    names: Iterable[str] = chain((name, f"{name} of {user}"), (f"{name} of {user} {number}" for number in count(2)))
    return next(each for each in names if each not in taken)
