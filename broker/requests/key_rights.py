"""Permission checks for listing, adding and revoking keys.

Users manage their own keys, and admins manage all keys. A token can issue further tokens if its scope includes `issue`,
or if it has no scope. An issued token has no more rights than its issuer, expires no later, and is revoked with it. So
revoking a stolen token leaves the thief with nothing.
"""

from ...common.errors import AlreadyExists, InvalidArgument, PermissionDenied
from ...common.units import moment_text
from ...protocol.access import ADMIN, EVERYTHING, LOGIN, PASSWORD, TOKEN, Grant
from ..state.access import AccessTable, Caller
from ..state.state import State
from .proposals import Args


def check_keys(state: State, caller: Caller, op: str, args: Args) -> None:
    """Check a request about keys. Users may manage their own keys, and only admins may manage other users' keys.

    Raises PermissionDenied, InvalidArgument or AlreadyExists.
    """
    access = state.access
    kind = args.get("kind")
    existing = access.keys.get(args.get("public", b""))

    # These rules apply to everyone, including admins.
    if op == "key_add" and kind == TOKEN and not args.get("name"):
        raise InvalidArgument("the token has no name", "give one: it is needed to revoke the token")
    # An existing token must not change, because other tokens that it has issued depend on its scope and expiry.
    if op == "key_add" and existing is not None and existing.kind == TOKEN:
        raise AlreadyExists("this token exists already, and tokens do not change", "generate a new key pair")
    if kind == PASSWORD and not access.has_passwords:
        raise PermissionDenied("passwords are switched off", "make a token for the user")

    # An admin may do everything else, unless the admin is connected with only a password.
    if caller.is_admin and caller.kind != PASSWORD:
        return
    if args.get("user", caller.name) != caller.name or (existing is not None and existing.user != caller.user):
        message = f"{caller.name} has no right to the keys of other users"
        raise PermissionDenied(message, caller.explain_denial([ADMIN], EVERYTHING, "ask an admin"))

    # What users may do with their own keys depends on the kind of key with which they are connected.
    if caller.kind == TOKEN:
        _check_issuer(access, caller, op, args)
    if kind == PASSWORD and caller.kind != PASSWORD:
        raise PermissionDenied("a login is not enough to change the password", "log in with the present password")
    if caller.kind == PASSWORD and kind not in (PASSWORD, LOGIN):
        raise PermissionDenied("a password is not enough to make a token", "log in first")


def find_guessed_password(access: AccessTable, caller: Caller, args: Args) -> bytes | None:
    """Return the key of another user's password if a refused request contains it, and otherwise None.

    That key can only be derived from the password. So the caller has guessed the password, and the refusal confirms it.
    """
    public: bytes = args.get("public", b"")
    existing = access.keys.get(public)
    return public if existing is not None and existing.kind == PASSWORD and existing.user != caller.user else None


def _check_issuer(access: AccessTable, caller: Caller, op: str, args: Args) -> None:
    """Check a key request made with a token.

    A token cannot add keys that would outlive it. A token with a scope can revoke only the tokens that it has issued.
    """
    if not caller.may_issue:
        raise PermissionDenied("this token has no right to other keys", "use one with issue in its scope, or log in")
    if op == "key_add" and args["kind"] != TOKEN:
        raise PermissionDenied(f"a token cannot add a {args['kind']}, but only further tokens", "log in as the user")
    if op == "key_remove":
        # The request names keys by their name, as all logins of the user, or by a public key.
        named_keys = access.find_keys(caller.user, args.get("name"), args["logins"]) | (
            {args.get("public")} & access.keys.keys()
        )
        if not named_keys <= list_visible_keys(access, caller):
            raise PermissionDenied("this token may only revoke tokens that were made with it", "log in as the user")


def list_visible_keys(access: AccessTable, caller: Caller) -> set[bytes]:
    """Return the keys that a caller who is not an admin may see and revoke."""
    if caller.scope is not None:
        return access.find_issued([caller.public])
    return {public for public, key in access.keys.items() if key.user == caller.user}


def restrict_issued_token(caller: Caller, args: Args) -> Args:
    """Return the `key_add` arguments to override when a token issues another token. Raises PermissionDenied.

    The new token has no more rights than its issuer, expires no later, and is revoked with it. An omitted scope or
    expiry is inherited from the issuer. Nothing is overridden if the caller is an admin or not a token.
    """
    if caller.kind != TOKEN or caller.is_admin:
        return {}

    scope = args.get("scope")
    expires_ms = args.get("expires_ms", caller.expires_ms)
    if caller.scope is not None:
        issuer_scope = [*map(str, caller.scope)]
        scope = issuer_scope if scope is None else scope
        for requested in map(Grant.parse, scope):
            if not any(grant.includes(requested) for grant in caller.scope):
                raise PermissionDenied(
                    f"this token may not hand on {requested}", f"its scope is {', '.join(issuer_scope)}"
                )

    # If the issuer expires, the new token must not outlive it.
    if caller.expires_ms is not None and expires_ms > caller.expires_ms:
        raise PermissionDenied(
            f"the new token would last until {moment_text(expires_ms)}",
            f"the token that makes it ends at {moment_text(caller.expires_ms)}: give a shorter time",
        )
    return {"scope": scope, "expires_ms": expires_ms, "issuer": caller.public}
