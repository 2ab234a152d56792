"""Users, roles and keys, and what the holder of a key may do now.

The state has one `AccessTable`. It is a value: each change makes a new one. So whoever keeps something that follows
from the table can tell by its identity whether that still holds, and what the table itself remembers for the next
request never outlives a change.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple
from zlib import crc32

from ...peers.access import ADMIN, EVERYTHING, ISSUE, LOGIN, NODE, ROLES, Grant, Grants, Scope, rights_on

REMEMBERED_MAX = 1_000  # names of queues for which a caller's rights are remembered: clients may ask for any
NODE_USER = 0  # what belongs to the key of a node, or is from the time before there were users


class User(NamedTuple):
    """`id` is never used again, so a new user does not own the jobs of an earlier one of the same name."""

    id: int
    name: str
    roles: tuple[str, ...] = ()
    disabled: bool = False


class Key(NamedTuple):
    """What is known of a key pair beside its public part. `user`: the id of its owner. Times are of the wall clock."""

    user: int
    kind: str
    scope: Scope = None
    name: str = ""
    created_ms: int = 0
    expires_ms: int | None = None
    issuer: bytes | None = None  # the public part of the token that has made this one; None: a login or an admin has


class Caller:
    """The holder of a key, as the table says it now. `grants`: of all roles of the user; `public`: of the key."""

    __slots__ = ("_on", "expires_ms", "grants", "kind", "name", "public", "scope", "user")

    def __init__(
        self,
        user: int,
        name: str,
        kind: str,
        grants: Grants,
        scope: Scope = None,
        expires_ms: int | None = None,
        public: bytes = b"",
    ) -> None:
        self.user = user
        self.name = name
        self.kind = kind
        self.grants = grants
        self.scope = scope
        self.expires_ms = expires_ms
        self.public = public
        self._on: dict[str, frozenset[str]] = {}

    def on(self, name: str) -> frozenset[str]:
        """The rights on a queue or topic; `*`: those that hold for all of them."""
        known = self._on.get(name)
        if known is None:
            if len(self._on) >= REMEMBERED_MAX:
                self._on.clear()
            known = rights_on(name, self.grants)
            if self.scope is not None:
                known &= rights_on(name, self.scope)
            self._on[name] = known
        return known

    @property
    def user_name(self) -> str | None:
        """None: it is the key of a node."""
        return None if self.user == NODE_USER else self.name

    def fingerprint(self) -> str:
        """The same as long as the caller has the same rights."""
        return f"{crc32(repr((self.grants, self.scope)).encode()):x}"

    @property
    def is_admin(self) -> bool:
        return ADMIN in self.on(EVERYTHING)

    @property
    def may_issue(self) -> bool:
        """Whether a token may make further ones."""
        return self.scope is None or any(grant.right in (ADMIN, ISSUE) for grant in self.scope)


NODE_CALLER = Caller(NODE_USER, NODE, NODE, (Grant(ADMIN),))


@dataclass(frozen=True, eq=False)
class AccessTable:
    """`realm` "": there are no users, and everybody may do everything. `roles`: those beside the built-in ones.
    `has_passwords`: whether users may have passwords."""

    realm: str = ""
    next_user: int = 1
    users: Mapping[int, User] = field(default_factory=dict)
    roles: Mapping[str, Grants] = field(default_factory=dict)
    keys: Mapping[bytes, Key] = field(default_factory=dict)  # by their public part
    has_passwords: bool = True
    _callers: dict[bytes, Caller | None] = field(default_factory=dict, init=False, repr=False)

    def caller(self, public: bytes) -> Caller | None:
        """Who holds this key. None: nobody who may do anything; the key was revoked, or its user is disabled."""
        if public in self._callers:
            return self._callers[public]
        key = self.keys.get(public)
        user = None if key is None else self.users[key.user]
        if key is None or user is None or user.disabled:
            return None  # not remembered: there are any number of unknown keys
        caller = Caller(user.id, user.name, key.kind, self.grants_of(user.id), key.scope, key.expires_ms, public)
        self._callers[public] = caller
        return caller

    def grants_of(self, user_id: int) -> Grants:
        """What the roles of a user allow; nothing if the user is disabled or removed."""
        user = self.users.get(user_id)
        if user is None or user.disabled:
            return ()
        return tuple(grant for role in user.roles for grant in self.grants_of_role(role) or ())

    def grants_of_role(self, name: str) -> Grants | None:
        """None: there is no such role."""
        return ROLES[name] if name in ROLES else self.roles.get(name)

    def find(self, name: str) -> User | None:
        """The user of that name."""
        return next((user for user in self.users.values() if user.name == name), None)

    def with_user(self, user: User) -> AccessTable:
        return replace(self, users={**self.users, user.id: user}, next_user=max(self.next_user, user.id + 1))

    def without_keys(self, gone: set[bytes]) -> AccessTable:
        return replace(self, keys={public: key for public, key in self.keys.items() if public not in gone})

    def named(self, user: int, name: str | None, logins: bool) -> set[bytes]:
        """The keys of a user that have this name, and if `logins` is set, all logins."""
        own = [(public, key) for public, key in self.keys.items() if key.user == user]
        return {public for public, key in own if key.name == name or (logins and key.kind == LOGIN)}

    def issued_with(self, tokens: Iterable[bytes]) -> set[bytes]:
        """The tokens that were made with these, and with those in turn."""
        issued: dict[bytes, list[bytes]] = {}
        for public, key in self.keys.items():
            if key.issuer is not None:
                issued.setdefault(key.issuer, []).append(public)
        found: set[bytes] = set()
        following = [*tokens]
        while following:
            fresh = {*issued.get(following.pop(), ())} - found
            found |= fresh
            following += fresh
        return found

    def pack(self) -> list[Any]:
        """All fields, for a checkpoint and a digest."""
        return [
            self.realm, self.next_user, sorted(self.users.values()), sorted(self.roles.items()),
            sorted(self.keys.items(), key=lambda item: item[0]), self.has_passwords,
        ]  # fmt: skip

    @classmethod
    def unpack(cls, fields: list[Any]) -> AccessTable:
        realm, next_user, users, roles, keys, *later = fields
        return cls(
            realm,
            next_user,
            {id: User(id, name, tuple(of_user), *rest) for id, name, of_user, *rest in users},
            {name: _grants(grants) for name, grants in roles},
            {
                public: Key(user, kind, None if scope is None else _grants(scope), *rest)
                for public, (user, kind, scope, *rest) in keys
            },
            *later,
        )


def _grants(rows: list[Any]) -> Grants:
    return tuple(Grant(*row) for row in rows)
