"""The service through which any colleague can look up another one.

The broker shows its users only to administrators. This service has that right, and reveals only a name and a role.
"""

from shared.requests import Request, answering, serve

import penstock

from . import people
from .names import DIRECTORY


def get_user(request: Request, name: str) -> dict[str, str]:
    """Return the name and the role of a colleague."""
    role = people.roles_by_name({user.name: user.roles for user in request.client.users.list()}).get(name)
    if role is None:
        raise people.unknown(name)
    return {"user": name, "role": role}


def run(client: penstock.Client) -> None:
    serve(client, {DIRECTORY: answering(get_user)})
