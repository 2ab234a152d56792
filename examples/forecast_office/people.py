"""Manages the office's users. The broker stores them, checks their passwords and enforces their permissions."""

from collections.abc import Mapping, Sequence
from typing import Literal

from shared.errors import Refused, in_words

import penstock
from penstock.protocol.kinds import Name

from .names import DIRECTORY, JOBS, MASTERDATA, QUEUEING, RESULTS

SERVICE = "service"  # The account under which the office's services run. They cannot work without it.
EVERYONE = [f"push:{DIRECTORY}"]
ROLES = {
    "office-other": EVERYONE,
    "office-manager": [*EVERYONE, f"push:{MASTERDATA}", f"push:{QUEUEING}", f"pull:{JOBS}", f"pull:{RESULTS}"],
    "office-service": ["push:*", "pull:*", "manage:*"],
}
ROLE_NAMES = {"admin": "admin", "manager": "office-manager", "other": "office-other"}
Role = Literal["admin", "manager", "other"]


def colleagues(client: penstock.Client) -> dict[str, str]:
    """Return each user's role, keyed by name. Administrators see all users, and other users see only themselves."""
    who = client.whoami()
    users = client.users.list() if "admin" in who.grants else []
    return roles_by_name({user.name: user.roles for user in users} or {who.user or "": who.roles})


def roles_by_name(found: Mapping[str, Sequence[str]]) -> dict[str, str]:
    """Translate each user's roles at the broker into the office's names, and leave out the office's own account."""
    names = {role: name for name, role in ROLE_NAMES.items()}
    return {
        name: ", ".join(names.get(role, role) for role in roles) for name, roles in found.items() if name != SERVICE
    }


def upgrade_roles(client: penstock.Client) -> None:
    """Replace the broker's built-in role `other`, which older data has, since it may not look up colleagues."""
    for user in client.users.list():
        if "other" in user.roles:
            client.users.set_roles(user.name, sorted({*user.roles, ROLE_NAMES["other"]} - {"other"}))


def check_new(client: penstock.Client, name: str, role: str) -> None:
    """Raise Refused unless the caller may add a user with this name and role.

    The shell calls this first, so that it does not ask for a password and then reject the user.
    """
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
    """Set a new password for a user who has forgotten theirs."""
    check_known(client, name)
    client.users.set_password(name, password)


def remove(client: penstock.Client, name: str) -> None:
    """Remove a user and all of their keys. The user's jobs are kept."""
    check_known(client, name)
    client.users.remove(name)


def check_known(client: penstock.Client, name: str) -> None:
    """Raise Refused unless the user exists and the caller may change them."""
    only_administrators(client)
    if name not in colleagues(client):
        raise unknown(name)


def unknown(name: str) -> Refused:
    """Return the error for a name that no colleague has."""
    return Refused(f"there is no {name} in this office", "look at the list of colleagues", 404)


def role_of(role: str) -> str:
    """Return the broker's name for a role of the office."""
    if role.lower() not in ROLE_NAMES:
        raise Refused(f"there is no role {role}, but {', '.join(ROLE_NAMES)}")
    return ROLE_NAMES[role.lower()]


def only_administrators(client: penstock.Client) -> None:
    who = client.whoami()
    if "admin" not in who.grants:
        raise Refused(f"{who.user} may not do this", "only administrators may", 403)
