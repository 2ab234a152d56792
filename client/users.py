"""The administration of users, roles, tokens and connected clients, available as `Client.users`."""

__lazy_modules__ = ["concurrent.futures", "penstock.protocol.users.passwords"]

import builtins
import time
from collections.abc import Iterable
from concurrent.futures import Future
from threading import Thread
from typing import Any

from ..common.errors import InvalidArgument, NotFound
from ..common.sockets.curve import new_keys, raw
from ..common.units import Duration, duration_ms
from ..protocol.access import PASSWORD, TOKEN
from ..protocol.refusal_texts import describe_missing
from ..protocol.users.addresses import Token
from ..protocol.users.passwords import check_password, password_keys
from . import types
from .connection import operations
from .connection.async_methods import AsyncMethods, make_async
from .connection.base_connection import BaseConnection
from .connection.steps import Steps, Wait
from .connection.sync_methods import SyncMethods
from .login.keys import get_known_address
from .session.request import Request


class BaseUsers:
    """The request logic that `Users` and `AsyncUsers` share."""

    def __init__(self, connection: BaseConnection) -> None:
        self._connection: Any = connection

    def _add(self, name: str, password: str | None, roles: Iterable[str]) -> Steps[types.UserInfo]:
        public = None if password is None else (yield from self._derive_public_key(name, password))
        reply = yield Request("user_set", {"name": name, "create": True, "roles": _check_strings(roles, "roles")})
        if public is not None:
            yield Request("key_add", {"public": public, "kind": PASSWORD, "user": name})
        return types.UserInfo.from_body(reply.body)

    def _set_password(self, name: str, password: str) -> Steps[tuple[str, ...]]:
        public = yield from self._derive_public_key(name, password)
        reply = yield Request("key_add", {"public": public, "kind": PASSWORD, "user": name})
        tokens: tuple[str, ...] = reply.body["tokens"]
        return tokens

    def _derive_public_key(self, name: str, password: str) -> Steps[bytes]:
        """Derive a user's public key from a password. This takes half a second, so it runs in a separate thread."""
        check_password(password)
        identity = yield from operations.ask("whoami")
        # The realm is the cluster's random string, which salts all passwords.
        realm = identity["realm"]
        if not realm:
            raise InvalidArgument("this broker has no users", "start it with [security] auth = true")
        if not identity["passwords"]:
            raise InvalidArgument(
                "passwords are switched off",
                f"add users without one, and give them tokens: penstock token add NAME --of {name}",
            )

        future: Future[bytes] = Future()

        def derive() -> None:
            try:
                future.set_result(raw(password_keys(realm, name, password).public))
            except BaseException as error:
                future.set_exception(error)
            with self._connection.lock:
                self._connection.notify()  # Wake up the `Wait` below.

        Thread(target=derive, daemon=True).start()
        yield Wait(future.done)
        return future.result()

    def _change(self, name: str, **changes: Any) -> Steps[types.UserInfo]:
        reply = yield Request("user_set", {"name": name, **changes})
        return types.UserInfo.from_body(reply.body)

    def _remove(self, op: str, name: str) -> Steps[tuple[str, ...]]:
        """Remove a user or a role, and return the names of the schedules that stop as a result."""
        reply = yield Request(op, {"name": name})
        return tuple(reply.body.get("stopped_schedules", ()))

    def _list(self) -> Steps[list[types.UserInfo]]:
        return [*map(types.UserInfo.from_body, (yield from operations.ask("users"))["items"])]

    def _get(self, name: str) -> Steps[types.UserInfo]:
        for user in (yield from self._list()):
            if user.name == name:
                return user
        raise NotFound(describe_missing("user", name), "look at the list of users for the name")

    def _roles(self) -> Steps[list[types.RoleInfo]]:
        return [*map(types.RoleInfo.from_body, (yield from operations.ask("roles"))["items"])]

    def _set_role(self, name: str, grants: Iterable[str]) -> Steps[types.RoleInfo]:
        reply = yield Request("role_set", {"name": name, "grants": _check_strings(grants, "grants")})
        return types.RoleInfo.from_body(reply.body)

    def _tokens(self, user: str | None) -> Steps[list[types.TokenInfo]]:
        keys = (yield from operations.ask("keys", **({} if user is None else {"user": user})))["items"]
        return [types.TokenInfo.from_body(key) for key in keys if key["kind"] == TOKEN]

    def _add_token(self, name: str, scope: Iterable[str] | None, ttl: Duration | None, user: str | None) -> Steps[str]:
        """Create a key pair, register its public key as a token, and return the token's string with the secret key."""
        if not name:
            raise InvalidArgument("the token has no name", "give it a name, so that it can be revoked later")

        keys = new_keys()
        address = get_known_address(self._connection)
        args: dict[str, Any] = {"public": raw(keys.public), "kind": TOKEN, "name": name}
        args |= {} if user is None else {"user": user}
        args |= {} if scope is None else {"scope": _check_strings(scope, "scope")}
        if ttl is not None:
            args["expires_ms"] = round(time.time() * 1000) + duration_ms(ttl, "ttl")

        reply = yield Request("key_add", args)
        owner = user or self._connection.credentials.token.user
        return str(Token(address, keys.secret, owner, reply.body["expires_ms"]))

    def _revoke_token(self, name: str, user: str | None) -> Steps[bool]:
        reply = yield Request("key_remove", {"name": name, **({} if user is None else {"user": user})})
        return not reply.body.get("last_of_admins", False)

    def _has_passwords(self) -> Steps[bool]:
        return bool((yield from operations.ask("whoami"))["passwords"])

    def _clients(self) -> Steps[list[types.ClientInfo]]:
        """Return all connected clients, which are read page by page."""
        clients: list[types.ClientInfo] = []
        has_more = True
        while has_more:
            body = yield from operations.ask("clients", after=clients[-1].id if clients else 0)
            clients += map(types.ClientInfo.from_body, body["items"])
            has_more = bool(body["more"])
        return clients


class Users(SyncMethods, BaseUsers):
    """The users, roles and tokens of a broker, available as `Client.users`. It is thread-safe.

    Only admins may change users and roles; other users get `PermissionDenied`. Every user may add and revoke their own
    tokens. `clients` and `kick_client` also work on a broker without users.
    """

    def add(self, name: str, password: str | None = None, roles: Iterable[str] = ()) -> types.UserInfo:
        """Add a user, and return the user's description.

        Args:
            name: The name of the user.
            password: A password of at least 12 characters. It never leaves this process. A user without a password
                needs a token from `add_token`.
            roles: Built-in roles (`"admin"`, `"manager"`, `"monitor"`, `"other"`), or roles from `set_role`.

        Raises:
            AlreadyExists: The name is taken.
            NotFound: A role does not exist.
            InvalidArgument: The name or the password is invalid.
        """
        return self._run(self._add(name, password, roles))

    def get(self, name: str) -> types.UserInfo:
        """Return the user with this name. Raises `NotFound` if there is none."""
        return self._run(self._get(name))

    def set_roles(self, name: str, roles: Iterable[str]) -> types.UserInfo:
        """Replace the roles of a user, and return the user's description.

        The user's schedules stop if the user loses the right to push to their queues, and resume when the right
        returns. Raises `NotFound` for an unknown user or role, and `InvalidArgument` if no admin would be left.
        """
        return self._run(self._change(name, roles=_check_strings(roles, "roles")))

    def set_password(self, name: str, password: str) -> tuple[str, ...]:
        """Set a user's password, which ends all of the user's logins.

        Returns the names of the user's tokens, which remain valid. Raises `NotFound` for an unknown user, and
        `InvalidArgument` if the password has fewer than 12 characters or passwords are switched off.
        """
        return self._run(self._set_password(name, password))

    def log_out(self, name: str) -> None:
        """End all logins of a user. The password and tokens remain valid. Raises `NotFound` for an unknown user."""
        return self._run(operations.command("key_remove", user=name, logins=True))

    def disable(self, name: str) -> types.UserInfo:
        """Disconnect a user and refuse new connections, and return the user's description.

        Raises `NotFound` for an unknown user, and `InvalidArgument` for the last admin.
        """
        return self._run(self._change(name, disabled=True))

    def enable(self, name: str) -> types.UserInfo:
        """Let a disabled user connect again, with the same keys as before. Raises `NotFound` for an unknown user."""
        return self._run(self._change(name, disabled=False))

    def remove(self, name: str) -> tuple[str, ...]:
        """Remove a user, and revoke all of the user's keys. The user's jobs remain, without an owner.

        Returns the names of up to 100 schedules that have stopped as a result; `Schedules.give` restarts them. Raises
        `NotFound` for an unknown user, and `InvalidArgument` for the last admin.
        """
        return self._run(self._remove("user_remove", name))

    def roles(self) -> builtins.list[types.RoleInfo]:
        """Return all roles, starting with the built-in roles."""
        return self._run(self._roles())

    def set_role(self, name: str, grants: Iterable[str]) -> types.RoleInfo:
        """Create a role or replace its grants, and return the role.

        `grants` is a list such as `["push:forecast", "manage:lab.*"]`. Raises `InvalidArgument` if a grant is invalid
        or the role is built in.
        """
        return self._run(self._set_role(name, grants))

    def remove_role(self, name: str) -> tuple[str, ...]:
        """Remove a role, and take it away from all users.

        Returns the names of up to 100 schedules that have stopped because their owners lost the right to push. Raises
        `NotFound` for an unknown role, and `InvalidArgument` for a built-in role.
        """
        return self._run(self._remove("role_remove", name))

    def tokens(self, user: str | None = None) -> builtins.list[types.TokenInfo]:
        """Return the tokens of a user. By default, return your own tokens, or all tokens if you are an admin.

        Raises `NotFound` for an unknown user.
        """
        return self._run(self._tokens(user))

    def add_token(
        self, name: str, scope: Iterable[str] | None = None, ttl: Duration | None = None, user: str | None = None
    ) -> str:
        """Create a token for a program, and return the string to pass to `connect(token=...)`.

        The string contains a secret, and cannot be shown again.

        A client that is itself connected with a token can create tokens if its token has no scope, or has `"issue"` in
        its scope. The new token cannot allow more or last longer than its parent token, and is revoked with it.
        Anything you omit is inherited from the parent token.

        Args:
            name: The name by which you can revoke the token.
            scope: The grants to which the token is restricted, such as `["pull:forecast"]`. `None` allows everything
                that its user may do.
            ttl: The duration after which the token expires. `None` means never.
            user: The owner of the token, by default yourself. Only admins may name another user.

        Raises:
            AlreadyExists: The user already has a token with this name.
            InvalidArgument: An argument is invalid.
            PermissionDenied: You may not create this token.
        """
        return self._run(self._add_token(name, scope, ttl, user))

    def revoke_token(self, name: str, user: str | None = None) -> bool:
        """Revoke a token, and all tokens that were created with it.

        Clients that use these tokens are disconnected, and their leases are released. If you are connected with a
        scoped token, you can revoke only the tokens that were created with it.

        Args:
            name: The name of the token.
            user: The owner of the token, by default yourself.

        Returns:
            `False` if admins will be locked out once their logins expire: passwords are switched off, and this was the
            last admin token valid for at least a week. Otherwise `True`.

        Raises:
            NotFound: There is no such token.
            PermissionDenied: You may not revoke this token.
        """
        return self._run(self._revoke_token(name, user))

    def has_passwords(self) -> bool:
        """Return whether the broker allows passwords."""
        return self._run(self._has_passwords())

    def allow_passwords(self, allowed: bool) -> None:
        """Switch passwords on or off for all users.

        Switching them off deletes all passwords, so users then need tokens. Existing logins remain valid. Raises
        `InvalidArgument` if no admin has a token that is valid for at least a week.
        """
        return self._run(operations.command("passwords_allow", allowed=allowed))

    def clients(self) -> builtins.list[types.ClientInfo]:
        """Return the clients that are connected to the primary, including this client, sorted by id.

        `read_only` clients are not listed. Raises `PermissionDenied` if you lack the right.
        """
        return self._run(self._clients())

    def kick_client(self, id: int) -> None:
        """Disconnect the client with this `ClientInfo.id`, and release its leases without counting failures.

        The client reconnects automatically, unless you have revoked its key. Its requests with an unknown outcome raise
        `SessionExpired`. This method raises `NotFound` if there is no such client.
        """
        return self._run(operations.command("client_kick", session=id))

    # This method is defined last, because it would shadow the built-in `list` in later annotations.
    def list(self) -> builtins.list[types.UserInfo]:
        """Return all users, sorted by name."""
        return self._run(self._list())


class AsyncUsers(AsyncMethods, BaseUsers):
    """The asyncio version of `Users`, available as `AsyncClient.users`. Await its methods."""

    add = make_async(Users.add)
    list = make_async(Users.list)
    get = make_async(Users.get)
    set_roles = make_async(Users.set_roles)
    set_password = make_async(Users.set_password)
    log_out = make_async(Users.log_out)
    disable = make_async(Users.disable)
    enable = make_async(Users.enable)
    remove = make_async(Users.remove)
    roles = make_async(Users.roles)
    set_role = make_async(Users.set_role)
    remove_role = make_async(Users.remove_role)
    tokens = make_async(Users.tokens)
    add_token = make_async(Users.add_token)
    revoke_token = make_async(Users.revoke_token)
    has_passwords = make_async(Users.has_passwords)
    allow_passwords = make_async(Users.allow_passwords)
    clients = make_async(Users.clients)
    kick_client = make_async(Users.kick_client)


def _check_strings(items: Iterable[str], name: str) -> list[str]:
    """Return `items` as a list. A single string is rejected, because it would turn into a list of letters."""
    if isinstance(items, str):
        raise InvalidArgument(f"{name} is a string", f"give a list: [{items!r}]")
    return [*items]
