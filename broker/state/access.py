"""Users, roles and keys, and the rights that each key currently has.

The state has one `AccessTable`, which is immutable: each change creates a new table. So code that caches something
derived from the table can detect a change by comparing identity, and the table's own caches never outlive a change.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from heapq import heapify, heapreplace
from typing import Any, NamedTuple
from zlib import crc32

from ...protocol.access import (
    ADMIN,
    EVERYTHING,
    ISSUE,
    LOGIN,
    NODE,
    PASSWORD,
    ROLES,
    Grant,
    Grants,
    Scope,
    explain_denial,
    rights_on,
)

CACHED_NAMES_MAX = 1_000  # The most queue names for which a caller's rights are cached. Clients can ask about any name.
FORMER_KEYS_MAX = 20_000  # The most removed keys, of all users together, whose owners are remembered.
NODE_USER = 0  # The user id for anything created with a node's key, or before there were users.


class User(NamedTuple):
    """A user. Ids are never reused, so a new user does not own the jobs of a former user with the same name."""

    id: int
    name: str
    roles: tuple[str, ...] = ()
    disabled: bool = False


class Key(NamedTuple):
    """The metadata of a public key. `user` is the id of its owner, and all times are wall-clock times."""

    user: int
    kind: str
    scope: Scope = None
    name: str = ""
    created_ms: int = 0
    expires_ms: int | None = None
    # The public key of the token that issued this token, or None if a logged-in user or an admin created it.
    issuer: bytes | None = None


class Caller:
    """The user and rights behind the key with which a client has connected.

    `grants` combines all of the user's roles, and `public` is the public key.
    """

    __slots__ = ("_rights_cache", "expires_ms", "grants", "kind", "name", "public", "scope", "user")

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
        self.user = user  # The user's id.
        self.name = name
        self.kind = kind  # The type of the key: a password, a login, a token or a node's key.
        self.grants = grants
        self.scope = scope  # The grants to which a token is restricted, or None if it is not restricted.
        self.expires_ms = expires_ms
        self.public = public
        self._rights_cache: dict[str, frozenset[str]] = {}

    def on(self, name: str) -> frozenset[str]:
        """Return the caller's rights on a queue or topic. Pass `*` for the rights that apply to all names."""
        rights = self._rights_cache.get(name)
        if rights is None:
            if len(self._rights_cache) >= CACHED_NAMES_MAX:
                self._rights_cache.clear()
            rights = rights_on(name, self.grants)
            if self.scope is not None:
                rights &= rights_on(name, self.scope)
            self._rights_cache[name] = rights
        return rights

    def explain_denial(self, rights: Iterable[str], name: str, remedy: str) -> str:
        """Return the hint for a lack of these rights. It names the token's scope if `remedy` alone cannot help."""
        return explain_denial(self.grants, self.scope, rights, name, remedy)

    @property
    def user_name(self) -> str | None:
        """The user's name, or None if the caller uses a node's key."""
        return None if self.user == NODE_USER else self.name

    def fingerprint(self) -> str:
        """Return a checksum that changes when the caller's rights change."""
        return f"{crc32(repr((self.grants, self.scope)).encode()):x}"

    @property
    def is_admin(self) -> bool:
        return ADMIN in self.on(EVERYTHING)

    @property
    def may_issue(self) -> bool:
        """Whether this token may issue further tokens."""
        return self.scope is None or any(grant.right in (ADMIN, ISSUE) for grant in self.scope)


NODE_CALLER = Caller(NODE_USER, NODE, NODE, (Grant(ADMIN),))


@dataclass(frozen=True, eq=False)
class AccessTable:
    """An immutable table of all users, roles and keys.

    An empty `realm` means that there are no users and everything is allowed. `roles` holds the custom roles, without
    the built-in ones. `has_passwords` says whether users may have passwords.
    """

    realm: str = ""
    next_user: int = 1
    users: Mapping[int, User] = field(default_factory=dict)
    roles: Mapping[str, Grants] = field(default_factory=dict)
    # The passwords, logins and tokens of all users, keyed by public key.
    keys: Mapping[bytes, Key] = field(default_factory=dict)
    has_passwords: bool = True
    # The public keys of removed logins and tokens, oldest first, keyed by the id of the user who had them.
    former_keys: Mapping[int, tuple[bytes, ...]] = field(default_factory=dict)
    _callers: dict[bytes, Caller | None] = field(default_factory=dict, init=False, repr=False)

    def caller(self, public: bytes) -> Caller | None:
        """Return the user and rights for a public key, or None for an unknown key or a disabled user."""
        if public in self._callers:
            return self._callers[public]
        key = self.keys.get(public)
        user = None if key is None else self.users[key.user]
        if key is None or user is None or user.disabled:
            return None  # Do not cache this, because there can be any number of unknown keys.
        caller = Caller(user.id, user.name, key.kind, self.grants_of(user.id), key.scope, key.expires_ms, public)
        self._callers[public] = caller
        return caller

    @cached_property
    def admins(self) -> frozenset[int]:
        """The ids of the users who have the right `admin`."""
        return frozenset(user_id for user_id in self.users if Grant(ADMIN) in self.grants_of(user_id))

    def grants_of(self, user_id: int) -> Grants:
        """Return the grants of all of a user's roles. A disabled or removed user has none."""
        user = self.users.get(user_id)
        if user is None or user.disabled:
            return ()
        return tuple(grant for role in user.roles for grant in self.grants_of_role(role) or ())

    def grants_of_role(self, name: str) -> Grants | None:
        """Return the grants of a role, or None if the role does not exist."""
        return ROLES[name] if name in ROLES else self.roles.get(name)

    def find(self, name: str) -> User | None:
        """Return the user with this name, or None."""
        return next((user for user in self.users.values() if user.name == name), None)

    def with_user(self, user: User) -> AccessTable:
        return replace(self, users={**self.users, user.id: user}, next_user=max(self.next_user, user.id + 1))

    def without_keys(self, removed: set[bytes]) -> AccessTable:
        return replace(self, keys={public: key for public, key in self.keys.items() if public not in removed})

    def was_other_users_key(self, public: bytes, user: int) -> bool:
        """Return whether a user other than `user` is remembered to have had this key."""
        return any(public in keys for owner, keys in self.former_keys.items() if owner != user)

    def with_former_keys(self, old_table: AccessTable) -> AccessTable:
        """Return a table that also remembers the owners of the logins and tokens that only `old_table` has.

        Passwords are left out, because refusing such a key would confirm a guess of a former password.
        """
        removed: dict[int, list[bytes]] = {}
        # Sort the keys, because their order in a table depends on whether it was loaded from a checkpoint.
        for public in sorted(
            old_table.keys.keys() - self.keys.keys(),
            key=lambda public_key: (old_table.keys[public_key].created_ms, public_key),
        ):
            if old_table.keys[public].kind != PASSWORD:
                removed.setdefault(old_table.keys[public].user, []).append(public)
        if not removed:
            return self

        # Append each user's removed keys, oldest first. `dict.fromkeys` drops duplicates and keeps the order.
        former = {**self.former_keys}
        for user, keys in removed.items():
            former[user] = tuple(dict.fromkeys((*former.get(user, ()), *keys)))
        return replace(self, former_keys=_trim_former_keys(former))

    def find_keys(self, user: int, name: str | None, logins: bool) -> set[bytes]:
        """Return a user's keys that have this name, plus all of the user's login keys if `logins` is true."""
        user_keys = [(public, key) for public, key in self.keys.items() if key.user == user]
        return {public for public, key in user_keys if key.name == name or (logins and key.kind == LOGIN)}

    def find_issued(self, tokens: Iterable[bytes]) -> set[bytes]:
        """Return all tokens that these tokens have issued, directly or indirectly."""
        issued: dict[bytes, list[bytes]] = {}
        for public, key in self.keys.items():
            if key.issuer is not None:
                issued.setdefault(key.issuer, []).append(public)

        descendants: set[bytes] = set()
        stack = [*tokens]
        while stack:
            new_tokens = {*issued.get(stack.pop(), ())} - descendants
            descendants |= new_tokens
            stack += new_tokens
        return descendants

    def pack(self) -> list[Any]:
        """Return all fields, for a checkpoint or a digest."""
        return [
            self.realm, self.next_user, sorted(self.users.values()), sorted(self.roles.items()),
            sorted(self.keys.items(), key=lambda item: item[0]), self.has_passwords,
            # Earlier disk formats lack this field, and it stays empty as long as they are in use.
            *([sorted(self.former_keys.items())] if self.former_keys else []),
        ]  # fmt: skip

    @classmethod
    def unpack(cls, fields: list[Any]) -> AccessTable:
        """Rebuild a table from the result of `pack`."""
        # The optional fields are `has_passwords` and `former_keys`, which older checkpoints lack.
        realm, next_user, users, roles, keys, *optional_fields = fields
        return cls(
            realm,
            next_user,
            {id: User(id, name, tuple(user_roles), *other_fields) for id, name, user_roles, *other_fields in users},
            {name: _unpack_grants(grants) for name, grants in roles},
            {
                public: Key(user, kind, None if scope is None else _unpack_grants(scope), *other_fields)
                for public, (user, kind, scope, *other_fields) in keys
            },
            optional_fields[0] if optional_fields else True,
            {user: tuple(former) for user, former in optional_fields[1]} if optional_fields[1:] else {},
        )


def _trim_former_keys(former: dict[int, tuple[bytes, ...]]) -> dict[int, tuple[bytes, ...]]:
    """Return at most FORMER_KEYS_MAX of these keys, by dropping the oldest keys of the users who have the most.

    So a user who revokes many keys does not make the broker forget the few keys of another user.
    """
    excess = sum(map(len, former.values())) - FORMER_KEYS_MAX
    if excess <= 0:
        return former
    # Keep (-number of keys, user) in a heap, so that the user with the most keys is on top, and take one key from that
    # user at a time.
    largest = [(-len(keys), user) for user, keys in former.items()]
    heapify(largest)
    for _ in range(excess):
        negative_count, user = largest[0]
        heapreplace(largest, (negative_count + 1, user))
    # A negative slice start keeps each user's newest keys.
    return {user: former[user][negative_count:] for negative_count, user in largest if negative_count}


def _unpack_grants(rows: list[Any]) -> Grants:
    return tuple(Grant(*row) for row in rows)
