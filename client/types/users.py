"""Descriptions of users, roles, tokens and connected clients."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from ...protocol.users.audit import fingerprint
from .older_pickles import load_older_pickles


@load_older_pickles
@dataclass(frozen=True, slots=True)
class UserInfo:
    """The description of a user.

    Attributes:
        name: The name of the user.
        roles: The names of the user's roles.
        disabled: Whether the user is barred from connecting.
        stopped_schedules: After a change, up to 100 schedules that stopped because their owner lost the right to push.
    """

    name: str
    roles: tuple[str, ...]
    disabled: bool
    stopped_schedules: tuple[str, ...] = ()

    @classmethod
    def from_body(cls, body: Mapping[str, Any]) -> UserInfo:
        """Build an instance from the broker's reply. For internal use."""
        return cls(body["name"], body["roles"], body["disabled"], body.get("stopped_schedules", ()))


@load_older_pickles
@dataclass(frozen=True, slots=True)
class RoleInfo:
    """The description of a role.

    Attributes:
        name: The name of the role.
        grants: What the role allows, such as `"push:forecast"`.
        built_in: Whether the role is built in and cannot be changed.
        stopped_schedules: After a change, up to 100 schedules that stopped because their owner lost the right to push.
    """

    name: str
    grants: tuple[str, ...]
    built_in: bool = False
    stopped_schedules: tuple[str, ...] = ()

    @classmethod
    def from_body(cls, body: Mapping[str, Any]) -> RoleInfo:
        """Build an instance from the broker's reply. For internal use."""
        return cls(body["name"], body["grants"], body.get("built_in", False), body.get("stopped_schedules", ()))


@load_older_pickles
@dataclass(frozen=True, slots=True)
class TokenInfo:
    """The description of a token, without its secret.

    Attributes:
        user: The owner of the token.
        name: The name of the token.
        scope: The grants to which the token is restricted, or `None` if it may do everything that its user may.
        created_ms: The creation time, in milliseconds since 1970.
        expires_ms: The expiry time, in milliseconds since 1970, or `None` if the token does not expire.
        issuer: The parent token, whose revocation also revokes this token. It is `None` if a login or an admin created
            the token.
        fingerprint: A short digest that distinguishes tokens that had the same name.
    """

    user: str
    name: str
    scope: tuple[str, ...] | None
    created_ms: int
    expires_ms: int | None
    issuer: str | None = None
    fingerprint: str = ""

    @classmethod
    def from_body(cls, body: Mapping[str, Any]) -> TokenInfo:
        """Build an instance from the broker's reply. For internal use."""
        return cls(
            body["user"],
            body["name"],
            body["scope"],
            body["created_ms"],
            body["expires_ms"],
            body.get("issuer"),
            fingerprint(body["public"]),
        )


@dataclass(frozen=True, slots=True)
class ClientInfo:
    """The description of a connected client.

    Attributes:
        id: The id to pass to `Users.kick_client`. Events call it `session`.
        name: The name that the client gave when it connected.
        user: The user, or `None` if the broker has no users or the client has a node's key.
        kind: The type of the client's key, as in `Identity.kind`.
        token: The name of the token, if the key is a token.
        address: The client's host and port, or its process if it runs on the broker's machine.
        since_ms: When the client connected, in milliseconds since 1970.
        leased: The number of messages that the client holds.
        waiting: The number of its requests that are waiting at the broker, such as requests for messages.
    """

    id: int
    name: str
    user: str | None
    kind: str | None
    token: str | None
    address: str | None
    since_ms: int
    leased: int
    waiting: int

    @classmethod
    def from_body(cls, body: Mapping[str, Any]) -> ClientInfo:
        """Build an instance from the broker's reply. For internal use."""
        return cls(
            body["session"],
            body["client"],
            body["user"],
            body["kind"],
            body["token"],
            body["address"],
            body["since_ms"],
            body["leased"],
            body["waiting"],
        )


@dataclass(frozen=True, slots=True)
class Identity:
    """The user and the rights of a client. `Client.whoami` returns it.

    Attributes:
        user: The user, or `None` if the broker has no users or the client has a node's key.
        kind: The type of the key: `"login"`, `"token"` or `"node"`. It is `None` if the broker has no users.
        roles: The names of the user's roles.
        grants: What these roles allow.
        scope: The grants to which the key is restricted, or `None` if it is unrestricted.
        expires_ms: When the key expires, in milliseconds since 1970, or `None` if it does not expire.
    """

    user: str | None
    kind: str | None
    roles: tuple[str, ...]
    grants: tuple[str, ...]
    scope: tuple[str, ...] | None
    expires_ms: int | None

    def _has_any_right(self, rights: Collection[str], name: str) -> bool:
        """Return whether the grants and the scope each allow one of these rights on a queue or topic."""
        from ...protocol.access import Grant, rights_on  # Imported late to keep startup fast.

        if self.user is None:  # The broker has no users, or this is a node's key.
            return True
        restrictions = [self.grants] if self.scope is None else [self.grants, self.scope]
        return all(rights_on(name, map(Grant.parse, grants)).intersection(rights) for grants in restrictions)

    def _explain_denial(self, right: str, name: str, remedy: str) -> str:
        """Return the hint for a lack of this right. It names the token's scope if `remedy` alone cannot help."""
        from ...protocol.access import Grant, explain_denial  # Imported late to keep startup fast.

        scope = None if self.scope is None else tuple(map(Grant.parse, self.scope))
        return explain_denial(map(Grant.parse, self.grants), scope, [right], name, remedy)

    @classmethod
    def from_body(cls, body: Mapping[str, Any]) -> Identity:
        """Build an instance from the broker's reply. For internal use."""
        return cls(
            body["user"],
            body["kind"],
            body.get("roles", ()),
            body.get("grants", ()),
            body.get("scope"),
            body.get("expires_ms"),
        )
