"""Commands that add, change and remove users, roles and keys.

Permissions are checked before a command is proposed (`broker/requests/permissions.py`). This module enforces the rules
that hold for every caller: there is always an admin, and built-in roles cannot be changed.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from ...common.errors import AlreadyExists, InvalidArgument, LimitReached, NotFound
from ...peers import commands as cmd
from ...peers.entry import Entry
from ...protocol.access import (
    ADMIN,
    FIRST_RIGHTS,
    ISSUE,
    KEY_BYTES,
    LOGIN,
    OF_SCOPE,
    OF_USER,
    PASSWORD,
    PUSH,
    RIGHTS,
    ROLES,
    TOKEN,
    Grant,
    rights_on,
)
from ...protocol.refusal_texts import describe_missing
from ...protocol.version import KEEPING_PROTOCOL, RIGHTS_PROTOCOL, TASKS_PROTOCOL
from ..state.access import NODE_USER, AccessTable, Key, User
from ..state.schedules import Schedule
from ..state.sessions import Body
from ..state.state import State
from ..state.submitter_rights import judge_schedule
from .schedules import follow_rights, resume_allowed, schedule_of
from .sessions import end_sessions_of

USERS_MAX = 10_000
ROLES_MAX = 1_000
KEYS_MAX = 1_000  # The most keys per user. Logins, tokens, and tokens issued by other tokens are counted separately.
LOGIN_MS = 12 * 3_600_000  # The longest lifetime of a login key. Clients renew the key.
# How long an expired key is kept. A client that logged in with the key may still acknowledge or return the messages
# that it has leased (see `lease_max`).
EXPIRED_RETENTION_MS = 30 * 86_400_000
# If passwords are disabled, an admin must have a token that is valid for at least this long.
ADMIN_TOKEN_MIN_MS = 7 * 86_400_000


def table_of(state: State) -> AccessTable:
    """Return the table of users, roles and keys. Raises InvalidArgument if the broker has no users."""
    # A backup that `penstock look` shows has users but no realm (the password salt), because clients read it without
    # logging in.
    if not state.access.realm and not state.access.users:
        raise InvalidArgument("this broker has no users", "start it with [security] auth = true")
    return state.access


def user_of(state: State, name: str) -> User:
    """Return the user with the given name, or raise NotFound."""
    user = table_of(state).find(name)
    if user is None:
        raise NotFound(describe_missing("user", name), "look at the list of users for the name")
    return user


def secure(state: State, entry: Entry, command: cmd.Secure) -> Body:
    """Turn on authentication and create the first user, who is an admin.

    All existing sessions end, because their clients have no keys. The new user becomes the owner of existing schedules.
    """
    # The realm is a random string that salts the passwords. It exists only once there are users.
    if state.access.realm:
        raise AlreadyExists("there are users already", "log in as one of them")

    end_sessions_of(state, NODE_USER)
    user = User(1, command.name, ("admin",))
    key = Key(user.id, PASSWORD, created_ms=state.clock.at(entry.stamp_ms))
    # The admin has the id 1, so the next user gets the id 2. There are no custom roles yet.
    state.access = AccessTable(command.realm, 2, {user.id: user}, {}, {command.public: key})
    for schedule in state.schedules.by_name.values():
        _change_owner(state, schedule, user)
    return {}


def _change_owner(state: State, schedule: Schedule, user: User) -> None:
    """Give a schedule to `user`. Its jobs never gain the rights of the new owner, who has not written them."""
    if state.protocol >= KEEPING_PROTOCOL:
        rights = judge_schedule(state.access, schedule)
        schedule.rights = OF_SCOPE if rights == OF_USER and user.id != schedule.user else rights
    schedule.user = user.id


# -- users -------------------------------------------------------------------------------------------------------------


def set_user(state: State, entry: Entry, command: cmd.SetUser) -> Body:
    """Create a user, or change the roles of an existing user, or enable or disable the user.

    Fields of the command that are None stay unchanged. Disabling a user ends the user's sessions. The reply describes
    the user and lists the schedules that were paused because their owner lost the right to push.
    """
    access = table_of(state)
    name = command.name
    if command.create:
        if access.find(name) is not None:
            raise AlreadyExists(f"user {name} exists already", "choose another name, or update the existing user")
        if len(access.users) >= USERS_MAX:
            raise LimitReached(
                f"there are {USERS_MAX} users, which is the limit", "remove users that are no longer needed"
            )
        old_user = User(access.next_user, name)
    else:
        old_user = user_of(state, name)

    user = old_user
    if command.roles is not None:
        for role in command.roles:
            if access.grants_of_role(role) is None:
                raise NotFound(
                    describe_missing("role", role), f"roles are {', '.join([*ROLES, *sorted(access.roles)])}"
                )
        user = user._replace(roles=tuple(dict.fromkeys(command.roles)))
    if command.disabled is not None:
        user = user._replace(disabled=command.disabled)

    new_access = access.with_user(user)
    _check_admins(access, new_access, name)
    if user.disabled and not old_user.disabled:
        end_sessions_of(state, user.id)
    state.access = new_access
    return user_info(user) | follow_rights(state)


def remove_user(state: State, entry: Entry, command: cmd.RemoveUser) -> Body:
    """Remove a user and all of the user's keys, and end the user's sessions.

    Jobs that the user submitted are kept. The reply lists the user's schedules that were paused as a result.
    """
    user = user_of(state, command.name)
    access = state.access
    new_access = replace(
        access,
        users={id: other_user for id, other_user in access.users.items() if id != user.id},
        keys={public: key for public, key in access.keys.items() if key.user != user.id},
    )
    _check_admins(access, new_access, command.name)
    end_sessions_of(state, user.id)
    _change_keys(state, new_access)
    return follow_rights(state)


def give_schedule(state: State, entry: Entry, command: cmd.GiveSchedule) -> Body:
    """Transfer a schedule to another user, who must have the right to push to the schedule's queue."""
    schedule = schedule_of(state, command.name)
    user = user_of(state, command.user)
    if PUSH not in rights_on(schedule.queue, state.access.grants_of(user.id)):
        raise InvalidArgument(
            f"{user.name} may not push to {schedule.queue}, where the schedule {schedule.name} creates its jobs",
            f"give {user.name} a role with push:{schedule.queue} first",
        )
    _change_owner(state, schedule, user)
    resume_allowed(state, schedule)
    return schedule.info(state.clock, state.access)


def _check_admins(before: AccessTable, after: AccessTable, name: str) -> None:
    """Raise InvalidArgument if the change would remove the last enabled admin."""
    if _has_admin(before) and not _has_admin(after):
        raise InvalidArgument(f"{name} is the last admin", "give another user the role admin first")


def _has_admin(access: AccessTable) -> bool:
    return any(ADMIN in user.roles and not user.disabled for user in access.users.values())


def user_info(user: User) -> Body:
    """Return the description of a user that is sent to clients."""
    return {"name": user.name, "roles": list(user.roles), "disabled": user.disabled}


# -- roles -------------------------------------------------------------------------------------------------------------


def set_role(state: State, entry: Entry, command: cmd.SetRole) -> Body:
    """Add a role, or replace the grants of an existing role.

    A grant is a right with a name pattern, such as `push:forecast`. The reply describes the role and lists the
    schedules that were paused because their owner lost the right to push.
    """
    access = table_of(state)
    name = command.name
    _check_not_built_in(name)
    grants = tuple(dict.fromkeys(_parse_grants(state, command.grants)))
    # If custom roles could have the admin right, it would be hard to see who the admins are and whether a change
    # removes the last admin.
    if Grant(ADMIN) in grants:
        raise InvalidArgument(f"role {name} cannot have the right admin", "give the user the role admin, too")
    if Grant(ISSUE) in grants:
        raise InvalidArgument(
            f"role {name} cannot have the right issue",
            "only a token's scope can have it, because every logged-in user may already create tokens",
        )

    if name not in access.roles and len(access.roles) >= ROLES_MAX:
        raise LimitReached(f"there are {ROLES_MAX} roles, which is the limit", "remove roles that no user has")
    state.access = replace(access, roles={**access.roles, name: grants})
    return {"name": name, "grants": list(map(str, grants))} | follow_rights(state)


def remove_role(state: State, entry: Entry, command: cmd.RemoveRole) -> Body:
    """Remove a role and take it away from all users, so that they do not get a later role with the same name."""
    access = table_of(state)
    name = command.name
    _check_not_built_in(name)
    if name not in access.roles:
        raise NotFound(describe_missing("role", name), "look at the list of roles for the name")

    state.access = replace(
        access,
        users={
            id: user._replace(roles=tuple(role for role in user.roles if role != name))
            for id, user in access.users.items()
        },
        roles={role: grants for role, grants in access.roles.items() if role != name},
    )
    # Pause the schedules whose owners have lost the right to push, and list them in the reply.
    return follow_rights(state)


def _parse_grants(state: State, texts: Iterable[str]) -> Iterator[Grant]:
    """Parse grant strings.

    Raises InvalidArgument if a grant is invalid or uses a right that older nodes do not know.
    """
    rights = RIGHTS if state.protocol >= RIGHTS_PROTOCOL else FIRST_RIGHTS
    return (Grant.parse(text, rights) for text in texts)


def _check_not_built_in(name: str) -> None:
    if name in ROLES:
        raise InvalidArgument(f"role {name} is built in and cannot be changed", "define a role with another name")


# -- keys --------------------------------------------------------------------------------------------------------------


def owner_of(state: State, entry: Entry, name: str | None) -> User:
    """Return the user called `name`. If `name` is None, return the user whose session sent the command in `entry`."""
    if name is not None:
        return user_of(state, name)
    access = table_of(state)
    session = state.sessions.get(entry.session)
    user = None if session is None else access.users.get(session.user)
    if user is None:
        raise InvalidArgument(
            "user is missing", "a node's key belongs to no user, so name the user whose keys you mean"
        )
    return user


def _change_keys(state: State, new_access: AccessTable) -> None:
    """Replace the state's table with one that may lack some keys, and remember who had those keys."""
    state.access = new_access.with_former_keys(state.access) if state.protocol >= TASKS_PROTOCOL else new_access


def add_key(state: State, entry: Entry, command: cmd.AddKey) -> Body:
    """Add a password, login or token key to a user.

    A new password replaces the old password and ends all of the user's logins. Tokens remain valid, and the reply lists
    them.
    """
    user = owner_of(state, entry, command.user)
    access = state.access
    now_ms = state.clock.at(entry.stamp_ms)
    key = _build_key(state, command, user, now_ms)
    _check_key_owner(access, command.public, key)

    keys = _select_remaining_keys(access, command.public, key, now_ms)
    tokens = [other for other in keys.values() if other.user == user.id and other.kind == TOKEN]
    if key.kind == TOKEN:
        _check_token_name(tokens, key, user.name, now_ms)
    # A client that logs in with a broker node's own key may add a key even if the user already has KEYS_MAX keys.
    if not _is_by_node(state, entry):
        _enforce_key_limit(keys, key, user.name, now_ms)
    _change_keys(state, replace(access, keys={**keys, command.public: key}))

    valid_names = sorted(token.name for token in tokens if _is_valid_until(token.expires_ms, now_ms))
    return {"expires_ms": key.expires_ms, "tokens": valid_names if key.kind == PASSWORD else []}


def _build_key(state: State, command: cmd.AddKey, user: User, now_ms: int) -> Key:
    """Check the arguments of a command, and return the key that it describes."""
    if len(command.public) != KEY_BYTES:
        raise InvalidArgument(f"public has {len(command.public)} bytes", f"the public part of a key has {KEY_BYTES}")
    if command.kind != TOKEN and command.scope is not None:
        raise InvalidArgument(f"scope is given for a {command.kind} key", "only tokens have a scope")
    scope = None if command.scope is None else tuple(_parse_grants(state, command.scope))

    expires_ms = command.expires_ms
    if command.kind == LOGIN:
        # A login lasts for at most LOGIN_MS, which is also the default.
        latest_ms = now_ms + LOGIN_MS
        expires_ms = latest_ms if expires_ms is None else min(latest_ms, expires_ms)
    return Key(user.id, command.kind, scope, command.name, now_ms, expires_ms, command.issuer)


def _check_key_owner(access: AccessTable, public: bytes, new_key: Key) -> None:
    """Raise AlreadyExists if `public` is in use as another kind of key, or if another user has or had it."""
    existing_key = access.keys.get(public)
    if existing_key is not None and (existing_key.user, existing_key.kind) != (new_key.user, new_key.kind):
        raise AlreadyExists("this key is in use", "generate a new key pair")
    # A program that still has a revoked key would otherwise connect as the user who registers it.
    if existing_key is None and access.was_other_users_key(public, new_key.user):
        raise AlreadyExists("this key has belonged to another user", "generate a new key pair")


def _select_remaining_keys(access: AccessTable, new_public: bytes, new_key: Key, now_ms: int) -> dict[bytes, Key]:
    """Return the keys of all users, without those that expired long ago or that the new key replaces."""
    keys = {public: key for public, key in access.keys.items() if not _is_forgotten(key, now_ms)}
    if new_key.kind == PASSWORD:
        # Drop the user's old password and logins.
        keys = {public: key for public, key in keys.items() if key.user != new_key.user or key.kind == TOKEN}
    keys.pop(new_public, None)  # The key already exists if a login is being renewed.
    return keys


def _check_token_name(tokens: list[Key], new_token: Key, user_name: str, now_ms: int) -> None:
    """Raise AlreadyExists if one of a user's `tokens` has the name of the new token.

    Only an expired token that another token issued does not block its name.
    """
    if any(token.name == new_token.name and not _is_expired_issued_token(token, now_ms) for token in tokens):
        raise AlreadyExists(
            f"{user_name} has a token {new_token.name!r} already", "choose another name, or revoke the existing token"
        )


def _is_by_node(state: State, entry: Entry) -> bool:
    session = state.sessions.get(entry.session)
    return session is not None and session.user == NODE_USER


def _enforce_key_limit(keys: dict[bytes, Key], new_key: Key, user_name: str, now_ms: int) -> None:
    """Make sure that adding `new_key` does not give its user more than KEYS_MAX keys of that type.

    At the limit, an expired token that another token issued is deleted, or else the oldest login. Raises LimitReached
    if there is neither. Tokens issued by other tokens are counted separately, so that a stolen token cannot be used to
    lock its owner out.
    """
    similar_keys = {
        public: key
        for public, key in keys.items()
        if (key.user, key.kind, key.issuer is None) == (new_key.user, new_key.kind, new_key.issuer is None)
    }
    if len(similar_keys) < KEYS_MAX:
        return

    expired = [
        (key.expires_ms, public) for public, key in similar_keys.items() if _is_expired_issued_token(key, now_ms)
    ]
    logins = [(key.created_ms, public) for public, key in similar_keys.items() if key.kind == LOGIN]
    if not expired and not logins:
        description = "tokens" if new_key.issuer is None else "tokens that were made with others"
        raise LimitReached(f"{user_name} has {KEYS_MAX} {description}, which is the limit", "revoke the unused ones")
    # Each item is (time, public key), so this deletes the key with the earliest time.
    del keys[min(expired or logins)[1]]


def _is_expired_issued_token(key: Key, now_ms: int) -> bool:
    """Return whether `key` is an expired token that was issued by another token.

    A scheduler creates many of these tokens, one per job, so they must not block names or count against the limit.
    """
    return key.issuer is not None and key.expires_ms is not None and key.expires_ms <= now_ms


def _is_forgotten(key: Key, now_ms: int) -> bool:
    return key.expires_ms is not None and key.expires_ms + EXPIRED_RETENTION_MS <= now_ms


def remove_key(state: State, entry: Entry, command: cmd.RemoveKey) -> Body:
    """Remove keys and all tokens that they issued, so that a stolen token cannot leave other tokens behind.

    The command selects a key by its public part, a user's token by name, or all of a user's logins. The reply has the
    number of removed keys, and `last_of_admins` if passwords are disabled and the last lasting admin token is gone.

    The primary ends the sessions that used the keys, because only the primary knows the connections.
    """
    access = table_of(state)
    if [command.public is not None, command.name is not None, command.logins].count(True) != 1:
        raise InvalidArgument("keys are named by public, by name or by logins", "give one of them")

    if command.public is not None:
        removed_keys = {command.public} & access.keys.keys()
    else:
        removed_keys = access.find_keys(owner_of(state, entry, command.user).id, command.name, command.logins)
    if not removed_keys and not command.logins:
        raise _make_missing_key_error(state, entry, command)

    removed_keys |= access.find_issued(removed_keys)
    _change_keys(state, access.without_keys(removed_keys))

    now_ms = state.clock.at(entry.stamp_ms)
    was_last_admin_token = (
        not access.has_passwords and _has_admin_token(access, now_ms) and not _has_admin_token(state.access, now_ms)
    )
    return {"removed": len(removed_keys), **({"last_of_admins": True} if was_last_admin_token else {})}


def _make_missing_key_error(state: State, entry: Entry, command: cmd.RemoveKey) -> NotFound:
    if command.name is None:
        return NotFound("there is no such key", "look at the list of keys")
    return NotFound(
        f"{owner_of(state, entry, command.user).name} has no token {command.name!r}",
        "penstock token list shows the names; an admin adds --of USER for a token of another user",
    )


def allow_passwords(state: State, entry: Entry, command: cmd.AllowPasswords) -> Body:
    """Enable or disable passwords. Disabling them deletes all existing passwords.

    Without passwords every user needs a token, so an admin must already have one.
    """
    access = table_of(state)
    now_ms = state.clock.at(entry.stamp_ms)
    if not command.allowed:
        if not _has_admin_token(access, now_ms):
            raise InvalidArgument(
                "no admin has a token that lasts for a week, and without one nobody could manage users when the logins "
                "have ended",
                "make one for yourself, and log in with it: penstock token add NAME",
            )
        access = access.without_keys({public for public, key in access.keys.items() if key.kind == PASSWORD})
    state.access = replace(access, has_passwords=command.allowed)
    return {}


def _has_admin_token(access: AccessTable, now_ms: int) -> bool:
    """Return whether an admin has an unrestricted token that is still valid a week from now."""
    callers = [access.caller(public) for public, key in access.keys.items() if key.kind == TOKEN]
    return any(
        caller is not None and caller.is_admin and _is_valid_until(caller.expires_ms, now_ms + ADMIN_TOKEN_MIN_MS)
        for caller in callers
    )


def _is_valid_until(expires_ms: int | None, until_ms: int) -> bool:
    return expires_ms is None or expires_ms > until_ms


def add_record(state: State, entry: Entry, command: cmd.AddRecord) -> Body:
    """Do nothing. This command exists only to carry an audit record (`entry.act`), which the state machine stores."""
    return {}
