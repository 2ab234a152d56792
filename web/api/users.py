"""The API routes for logging in and for managing users, roles and tokens."""

from dataclasses import dataclass
from typing import Annotated, Any, Final

from fastapi import Request

from ...client.types.users import Identity, RoleInfo, TokenInfo, UserInfo
from ...common.errors import AlreadyExists
from ...protocol.kinds import FLAG, Text
from ...protocol.operations import OPERATIONS, OTHER_NAME
from ..access import Caller
from ..callers import Callers
from ..proxies import host_of
from .answers import Answer, Api, Page, page_of
from .kinds import After, Fields, Limit, Name, Validated, for_client

api = Api("users")

PASSWORD: Final = Text()
USER: Final = {"roles": OPERATIONS["user_set"].kinds["roles"], "disabled": FLAG, "password": PASSWORD}
TOKEN: Final = {
    "name": Text(100, 1),
    "scope": OPERATIONS["key_add"].kinds["scope"],
    "ttl_ms": OPERATIONS["hold"].kinds["lease_ms"],
    "user": OTHER_NAME,
}
User = Annotated[str | None, Validated(OTHER_NAME)]


@dataclass(frozen=True)
class Token:
    """A token to send as `Authorization: Bearer TOKEN`. It is secret and cannot be retrieved again."""

    token: str


@api.post("/login")
async def log_in(
    request: Request,
    login: Annotated[dict[str, Any], Fields({"user": Text(), "password": PASSWORD}, ["user", "password"])],
) -> Token:
    """Exchange a user name and password for a token that is valid for several hours."""
    callers: Callers = request.app.state.callers
    return Token(await callers.log_in(login["user"], login["password"], host_of(request.scope)))


@api.post("/logout", status_code=204)
async def log_out(request: Request, client: Caller) -> None:
    """Revoke the login token used for this request. Tokens that were created for programs stay valid."""
    await request.app.state.callers.log_out(request.state.caller)


@api.get("/whoami")
async def whoami(client: Caller) -> Identity:
    """Return your user name and permissions."""
    return await client.whoami()


# -- for admins --------------------------------------------------------------------------------------------------------


@api.get("/users")
async def list_users(client: Caller, limit: Limit = 100, after: After = "") -> Page[UserInfo]:
    """List users, sorted by name."""
    return page_of(await client.users.list(), limit, after)


@api.get("/users/{name}")
async def describe_user(name: Name, client: Caller) -> UserInfo:
    """Return a user."""
    return await client.users.get(name)


@api.put("/users/{name}", responses={201: {"model": UserInfo}}, response_model=UserInfo)
async def put_user(name: Name, client: Caller, user: Annotated[dict[str, Any], Fields(USER)]) -> Any:
    """Create or change a user. Omitted fields keep their values. A user without a password needs a token to connect."""
    password = user.get("password")
    disabled = user.get("disabled")
    status = 201

    try:
        info = await client.users.add(name, password, user.get("roles", ()))
    except AlreadyExists:
        status = 200
        info = await client.users.get(name)
        if "roles" in user:
            info = await client.users.set_roles(name, user["roles"])
        if password is not None:
            await client.users.set_password(name, password)

    # Neither creating nor changing a user sets `disabled`, which has calls of its own.
    if disabled is not None and disabled != info.disabled:
        info = await (client.users.disable if disabled else client.users.enable)(name)
    return Answer(info, status)


@api.delete("/users/{name}", status_code=204)
async def remove_user(name: Name, client: Caller) -> None:
    """Delete a user and revoke the user's logins and tokens."""
    await client.users.remove(name)


@api.get("/roles")
async def list_roles(client: Caller, limit: Limit = 100, after: After = "") -> Page[RoleInfo]:
    """List roles, sorted by name."""
    return page_of(await client.users.roles(), limit, after)


@api.put("/roles/{name}")
async def put_role(
    name: Name,
    client: Caller,
    role: Annotated[dict[str, Any], Fields({"grants": OPERATIONS["role_set"].kinds["grants"]}, ["grants"])],
) -> RoleInfo:
    """Create a role or replace its grants, such as `push:forecast`."""
    return await client.users.set_role(name, role["grants"])


@api.delete("/roles/{name}", status_code=204)
async def remove_role(name: Name, client: Caller) -> None:
    """Delete a role."""
    await client.users.remove_role(name)


# -- tokens ------------------------------------------------------------------------------------------------------------


@api.get("/tokens")
async def list_tokens(client: Caller, user: User = None, limit: Limit = 100, after: After = "") -> Page[TokenInfo]:
    """List your tokens. For admins, list the tokens of `user`, or of all users."""
    return Page(await client.users.tokens(user))


@api.post("/tokens", status_code=201)
async def add_token(client: Caller, token: Annotated[dict[str, Any], Fields(TOKEN, ["name"])]) -> Token:
    """Create a token for a program.

    `scope` limits the token to some grants, such as `["pull:forecast"]`. By default it has all of its owner's rights.
    Admins can set `user` to create a token for another user.
    """
    return Token(await client.users.add_token(**for_client(token)))


@api.delete("/tokens/{name}", status_code=204)
async def revoke_token(name: Annotated[str, Validated(Text(100, 1))], client: Caller, user: User = None) -> None:
    """Revoke a token and all tokens that were created with it."""
    await client.users.revoke_token(name, user)
