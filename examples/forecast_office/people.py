"""The colleagues. The broker has them: it checks their passwords, and knows who may do what."""

from __future__ import annotations

from typing import Literal

from shared.errors import Refused, in_words

import penstock
from penstock.peers.kinds import Name

from .names import JOBS, MASTERDATA, QUEUEING, RESULTS

SERVICE = "service"  # the account of the office itself: without it, nothing works
ROLES = {
    "office-manager": [f"push:{MASTERDATA}", f"push:{QUEUEING}", f"pull:{JOBS}", f"pull:{RESULTS}"],
    "office-service": ["push:*", "pull:*", "manage:*"],
}
ROLE_NAMES = {"admin": "admin", "manager": "office-manager", "other": "other"}  # the last one may only sign in
Role = Literal["admin", "manager", "other"]


def colleagues(client: penstock.Client) -> dict[str, str]:
    """The role of each, by name. Administrators see all, and others themselves."""
    who, names = client.whoami(), {role: name for name, role in ROLE_NAMES.items()}
    users = client.users.list() if "admin" in who.grants else []
    found = {user.name: user.roles for user in users} or {who.user or "": who.roles}
    return {
        name: ", ".join(names.get(role, role) for role in roles) for name, roles in found.items() if name != SERVICE
    }


def check_new(client: penstock.Client, name: str, role: str) -> None:
    """Whether this caller may add such a colleague. So nobody thinks of a password in vain."""
    only_administrators(client)
    role_of(role)
    if not Name().fits(name):
        raise Refused(f"{name!r} cannot be a name here", "take letters from a to z, digits, '.', '_' and '-'")
    if name == SERVICE or name in colleagues(client):
        raise Refused(f"there is a {name} already", "take another name", 409)


def add(client: penstock.Client, name: str, role: str, password: str) -> None:
    check_new(client, name, role)
    with in_words(AlreadyExists=f"there is a {name} already"):
        client.users.add(name, password, [role_of(role)])


def set_role(client: penstock.Client, name: str, role: str) -> None:
    check_known(client, name)
    client.users.set_roles(name, [role_of(role)])


def set_password(client: penstock.Client, name: str, password: str) -> None:
    """For somebody who has forgotten it."""
    check_known(client, name)
    client.users.set_password(name, password)


def remove(client: penstock.Client, name: str) -> None:
    """With all keys. The jobs stay."""
    check_known(client, name)
    client.users.remove(name)


def check_known(client: penstock.Client, name: str) -> None:
    """Whether this caller may change this colleague."""
    only_administrators(client)
    if name not in colleagues(client):
        raise Refused(f"there is no {name} in this office", "look at the list of colleagues", 404)


def role_of(role: str) -> str:
    """The role at the broker."""
    if role.lower() not in ROLE_NAMES:
        raise Refused(f"there is no role {role}, but {', '.join(ROLE_NAMES)}")
    return ROLE_NAMES[role.lower()]


def only_administrators(client: penstock.Client) -> None:
    who = client.whoami()
    if "admin" not in who.grants:
        raise Refused(f"{who.user} may not do this", "only administrators may", 403)
