"""The console pages for users, roles, tokens, connected clients and the audit log."""

import time
from typing import Any, Final

from starlette.datastructures import FormData

from ....client.overview import make_name_filter
from ....client.types.users import TokenInfo, UserInfo
from ....common.errors import NotFound
from ..bodies import value_text
from ..page import Done, Secret, action, confirm, page
from ..selection import part_of
from ..times import parse_time_field
from ..view import View

AUDIT_RECORDS_MAX: Final = 200  # The number of audit records to show.


@page("/users", "users.html")
async def users(view: View) -> dict[str, Any]:
    """Return the template values for the users, roles and connected clients. Only admins get any rows.

    The query argument `match` filters the users and clients.
    """
    is_admin = view.may("users")
    has_users = view.has_users
    matches_filter = make_name_filter(view.arg("match"))
    infos = await view.client.users.list() if is_admin and has_users else []
    clients = await view.client.users.clients() if is_admin else []
    clients = [
        client
        for client in clients
        if matches_filter(client.name) or matches_filter(client.user or "") or matches_filter(client.address or "")
    ]
    return {
        "rows": [info for info in infos if matches_filter(info.name)],
        "roles": await view.client.users.roles() if is_admin and has_users else [],
        "clients": part_of(clients, view.number("start")),
        "is_admin": is_admin,
        "now_ms": time.time() * 1000,
    }


@page("/users/{name}", "user.html")
async def user(view: View, name: str) -> dict[str, Any]:
    """Return the template values for a user's page, with the roles and tokens. Only admins may see other users."""
    is_self = name == view.identity.user
    is_admin = view.may("users")
    if not is_self and not is_admin:
        raise NotFound(f"you may not see the user {name!r}", "ask an admin")
    # Only admins may look up users, so other users get what the broker has reported about their own login.
    info = await view.client.users.get(name) if is_admin else UserInfo(name, view.identity.roles, False)
    return {
        "it": info,
        "is_self": is_self,
        "is_admin": is_admin,
        "tokens": await view.client.users.tokens(name if is_admin else None),
        "has_passwords": await view.client.users.has_passwords(),
        "scope": _format_scope,
        "now_ms": time.time() * 1000,
    }


def _format_scope(token: TokenInfo) -> str:
    return "all of the owner's rights" if token.scope is None else ", ".join(token.scope) or "nothing"


@page("/audit", "audit.html")
async def audit(view: View) -> dict[str, Any]:
    query: dict[str, Any] = {"user": view.arg("user") or None, "limit": AUDIT_RECORDS_MAX}
    if op := view.arg("op"):
        query["ops"] = [op]
    if view.arg("since"):
        query["since"] = parse_time_field(view.args, "since")
    records = [record async for record in view.client.audit(**query)]
    return {"records": [(record, value_text(record.args, None)) for record in reversed(records)]}


@action("/users/new")
async def add(view: View, form: FormData) -> Done:
    name = str(form.get("name", "")).strip()
    password = str(form.get("password", ""))
    await view.client.users.add(name, password or None, _split_field(form, "roles"))
    return Done(f"The user {name} was created.", then=f"/users/{name}")


def _split_field(form: FormData, field: str) -> list[str]:
    return str(form.get(field, "")).replace(",", " ").split()


@action("/users/{name}/roles")
async def set_roles(view: View, form: FormData, name: str) -> Done:
    info = await view.client.users.set_roles(name, _split_field(form, "roles"))
    return Done(f"{name} has the roles {', '.join(info.roles) or 'none'}.")


@action("/users/{name}/password")
async def set_password(view: View, form: FormData, name: str) -> Done:
    await view.client.users.set_password(name, str(form.get("password", "")))
    return Done(f"{name} has a new password, and all logins have ended. Tokens remain valid.")


@action("/users/{name}/disable")
async def disable(view: View, form: FormData, name: str) -> Done:
    await view.client.users.disable(name)
    return Done(f"{name} is disabled and was disconnected.")


@action("/users/{name}/enable")
async def enable(view: View, form: FormData, name: str) -> Done:
    await view.client.users.enable(name)
    return Done(f"{name} may connect again.")


@action("/users/{name}/log-out")
async def log_out(view: View, form: FormData, name: str) -> Done:
    await view.client.users.log_out(name)
    return Done(f"All logins of {name} have ended.")


@action("/users/{name}/remove")
async def remove(view: View, form: FormData, name: str) -> Done:
    confirm(form, name)
    await view.client.users.remove(name)
    return Done(f"The user {name} was removed, with all tokens.", then="/users")


@action("/users/{name}/tokens/new")
async def add_token(view: View, form: FormData, name: str) -> Secret:
    token = str(form.get("token", "")).strip()
    ttl = str(form.get("ttl", "")).strip()
    owner = None if name == view.identity.user else name
    text = await view.client.users.add_token(token, _split_field(form, "scope") or None, ttl or None, owner)
    return Secret(f"The token {token} of {name}", text, f"/users/{name}")


@action("/users/{name}/tokens/revoke")
async def revoke_token(view: View, form: FormData, name: str) -> Done:
    token = str(form.get("token", ""))
    await view.client.users.revoke_token(token, None if name == view.identity.user else name)
    return Done(f"The token {token} is no longer valid.")


@action("/clients/{client:int}/kick")
async def kick(view: View, form: FormData, client: int) -> Done:
    await view.client.users.kick_client(client)
    return Done("The client was disconnected, and its leases were released. It may connect again.")
