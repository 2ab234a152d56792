"""Who may see, add and revoke which keys.

Users have keys of their own, and admins may do everything. A token can make further tokens if its scope has `issue`, or
if it has no scope. These may do no more than it does, last no longer and end with it: who has stolen a token keeps
nothing when it is revoked.
"""

from __future__ import annotations

from ...peers.access import ADMIN, EVERYTHING, LOGIN, PASSWORD, TOKEN, Grant, rights_on
from ...peers.errors import AlreadyExists, InvalidArgument, PermissionDenied
from ...peers.units import moment_text
from ..state.access import AccessTable, Caller
from ..state.state import State
from .proposals import Args


def check_keys(state: State, caller: Caller, op: str, args: Args) -> None:
    """Everybody has keys of his own; only admins see, add and revoke those of others."""
    access, kind = state.access, args.get("kind")
    known = access.keys.get(args.get("public", b""))
    if op == "key_add" and kind == TOKEN and not args.get("name"):
        raise InvalidArgument("the token has no name", "give one: it is needed to revoke the token")
    if op == "key_add" and known is not None and known.kind == TOKEN:  # others may have been made with it
        raise AlreadyExists("this token exists already, and tokens do not change", "make a new pair of keys")
    if kind == PASSWORD and not access.has_passwords:
        raise PermissionDenied("passwords are switched off", "make a token for the user")
    if caller.is_admin and caller.kind != PASSWORD:
        return
    if args.get("user", caller.name) != caller.name or (known is not None and known.user != caller.user):
        message = f"{caller.name} has no right to the keys of others"
        raise PermissionDenied(message, scope_hint(caller, ADMIN, EVERYTHING) or "ask an admin")
    if caller.kind == TOKEN:
        _check_issuer(access, caller, op, args)
    if kind == PASSWORD and caller.kind != PASSWORD:
        raise PermissionDenied("a login is not enough to change the password", "log in with the present password")
    if caller.kind == PASSWORD and kind not in (PASSWORD, LOGIN):
        raise PermissionDenied("a password is not enough to make a token", "log in first")


def guessed_password(access: AccessTable, caller: Caller, args: Args) -> bytes | None:
    """The key of somebody else's password, if a refused request names it. Nobody gets to know that key but by the
    password: so the caller has guessed it, and the refusal tells him."""
    public: bytes = args.get("public", b"")
    known = access.keys.get(public)
    return public if known is not None and known.kind == PASSWORD and known.user != caller.user else None


def scope_hint(caller: Caller, right: str, name: str) -> str:
    """What to do if only the scope of a token keeps its user from this; "": the user has no right to it either."""
    if caller.scope is None or right not in rights_on(name, caller.grants):
        return ""
    return f"this token is only for {', '.join(map(str, caller.scope))}: use another one"


def _check_issuer(access: AccessTable, caller: Caller, op: str, args: Args) -> None:
    """A token has no right to keys that would outlast it. One with a scope has none to those that it has not made."""
    if not caller.may_issue:
        raise PermissionDenied("this token has no right to other keys", "use one with issue in its scope, or log in")
    if op == "key_add" and args["kind"] != TOKEN:
        raise PermissionDenied(f"a token cannot add a {args['kind']}, but only further tokens", "log in as the user")
    if op == "key_remove":
        named = access.named(caller.user, args.get("name"), args["logins"]) | (
            {args.get("public")} & access.keys.keys()
        )
        if not named <= may_see_keys(access, caller):
            raise PermissionDenied("this token may only revoke those that were made with it", "log in as the user")


def may_see_keys(access: AccessTable, caller: Caller) -> set[bytes]:
    """The keys that somebody who is no admin may see and revoke."""
    if caller.scope is not None:
        return access.issued_with([caller.public])
    return {public for public, key in access.keys.items() if key.user == caller.user}


def issued(caller: Caller, args: Args) -> Args:
    """The arguments of a `key_add` that are to be changed, since a token asks for it: the new token may do no more than
    this one, lasts no longer, and ends with it. What is left out is as in this one. Raises PermissionDenied."""
    if caller.kind != TOKEN or caller.is_admin:
        return {}
    scope, expires_ms = args.get("scope"), args.get("expires_ms", caller.expires_ms)
    if caller.scope is not None:
        own = [*map(str, caller.scope)]
        scope = own if scope is None else scope
        for wanted in map(Grant.parse, scope):
            if not any(grant.includes(wanted) for grant in caller.scope):
                raise PermissionDenied(f"this token may not hand on {wanted}", f"its scope is {', '.join(own)}")
    if caller.expires_ms is not None and expires_ms > caller.expires_ms:
        raise PermissionDenied(
            f"the new token would last until {moment_text(expires_ms)}",
            f"the token that makes it ends at {moment_text(caller.expires_ms)}: give a shorter time",
        )
    return {"scope": scope, "expires_ms": expires_ms, "issuer": caller.public}
