"""Defines the rights that users can have, and which queues a grant such as `push:forecast` covers.

A user has roles, and a role is a list of grants. Nothing is allowed without a grant, and no grant forbids anything. A
right on a queue or topic also applies to its dead-letter queue, and to the table that stores its jobs' code bundles.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from ..common.errors import InvalidArgument, shown
from .kinds import NAME_PATTERN

SEE: Final = "see"  # See that a queue exists, and see its statistics and events. Every other right includes this right.
READ: Final = "read"  # Read all jobs, messages and rows, without changing anything.
PUSH: Final = "push"  # Publish messages, and inspect, cancel, retry or forget one's own jobs.
PULL: Final = "pull"  # Consume, ack, peek at and read messages, and see the status and history of all jobs.
# The right to create, configure, delete, purge and pause queues, to move messages, and to manage other users' jobs,
# schedules and groups.
MANAGE: Final = "manage"
ADMIN: Final = "admin"  # The right to do everything. It is granted without a pattern of queue names.
RIGHTS = (SEE, READ, PUSH, PULL, MANAGE, ADMIN)  # Ordered from least to most powerful.
FIRST_RIGHTS = (SEE, PUSH, PULL, MANAGE, ADMIN)  # The rights that all releases know.
ISSUE: Final = "issue"  # Lets a token create more tokens. It appears only in token scopes, and takes no pattern.
EVERYTHING = "*"  # The pattern that matches all queues and topics.
# The name of the table that `penstock alloc` uses. Related tables are named `allocators.*`. Anyone who can change these
# tables can run code as another user, so the pattern `*` grants only the right to see them.
ALLOCATORS: Final = "allocators"
OUTBOX_TABLE: Final = "django.outbox"  # A user who may write to this table may also create it.
DEAD_SUFFIX = ".dead"
TABLE_SUFFIX = ".penstock-code"  # Appended to a queue's name to get the name of the table that stores its jobs' code.

PASSWORD: Final = "password"  # A key derived from a password. It may only add a login key or replace itself.
LOGIN: Final = "login"
TOKEN: Final = "token"  # A key for programs, which may be restricted to a scope.
KINDS_OF_KEYS = (PASSWORD, LOGIN, TOKEN)
NODE: Final = "node"  # The key of a broker node, which may do everything. These keys are not stored with the users.
KEY_BYTES = 32
# The rights of the key with which a job was submitted.
OF_ADMIN: Final = "admin"  # All rights of an admin.
OF_USER: Final = "user"  # All rights of a user who is not an admin.
OF_SCOPE: Final = "scope"  # The rights of a narrow token, whose scope lacks `admin`, or rights that are in doubt.
SCOPE_WORDS: Final = "this token is only for"


def is_protected(name: str) -> bool:
    """Return whether this is an allocator table, on which the pattern `*` grants only the right to see it."""
    return f"{name}.".startswith(f"{ALLOCATORS}.")


class Grant(NamedTuple):
    """A right on the queues that match `pattern`.

    The pattern is a name, `PREFIX.*` or `*`. It is "" for the rights `admin` and `issue`.
    """

    right: str
    pattern: str = ""

    @classmethod
    def parse(cls, text: str, rights: Sequence[str] = RIGHTS) -> Grant:
        """Parse a grant such as "push:forecast". `rights` lists the valid rights. Raises InvalidArgument."""
        right, colon, pattern = text.partition(":")
        if right not in (*rights, ISSUE):
            raise InvalidArgument(f"{shown(text)} has no right", f"rights are {', '.join(rights)}: say push:forecast")
        if right in (ADMIN, ISSUE):
            if colon:
                raise InvalidArgument(
                    f"{shown(text)} has a pattern", f"this right applies everywhere: give just {right}"
                )
            return cls(right)

        if pattern != EVERYTHING and not NAME_PATTERN.fullmatch(pattern.removesuffix(".*")):
            raise InvalidArgument(
                f"{shown(text)} does not say for which queues",
                f"give {right}:NAME, {right}:PREFIX.* for all names that begin with PREFIX., or {right}:* for all",
            )
        return cls(right, pattern)

    def __str__(self) -> str:
        return f"{self.right}:{self.pattern}" if self.pattern else self.right

    def covers(self, name: str) -> bool:
        """Return whether this grant applies to `name`, which may be the dead-letter queue of a matching queue."""
        if self.right == ADMIN:
            return True
        if self.pattern == EVERYTHING:
            return self.right == SEE or not is_protected(name)
        # The pattern `lab.*` must not match `lab.penstock-code`, the table that stores the code of the queue `lab`.
        if name.endswith(TABLE_SUFFIX) and name != self.pattern:
            name = name.removesuffix(TABLE_SUFFIX)
        # Also try the name without its ".dead" suffixes, which gives the queue that a dead-letter queue belongs to.
        return any(map(self._matches, _with_origins(name)))

    def includes(self, other: Grant) -> bool:
        """Return whether this grant allows everything that `other` allows.

        The pattern of `other` is tested as if it were a queue name. That is enough, because a grant that covers a
        pattern also covers all names that match the pattern.
        """
        contained = (PULL, READ, SEE) if self.right == PULL else (self.right, SEE)
        return self.right == ADMIN or (other.right in contained and self.covers(other.pattern))

    def _matches(self, name: str) -> bool:
        if self.pattern.endswith(".*"):
            # `lab.*` must not match `lab.dead`, which belongs to the queue `lab`.
            return name.startswith(self.pattern[:-1]) and not name.endswith(DEAD_SUFFIX)
        return name == self.pattern


def _with_origins(name: str) -> Iterator[str]:
    """Yield `name`, and then each name that results from stripping a `.dead` suffix."""
    yield name
    while name.endswith(DEAD_SUFFIX) and name != DEAD_SUFFIX:
        name = name.removesuffix(DEAD_SUFFIX)
        yield name


type Grants = tuple[Grant, ...]
type Scope = Grants | None  # The grants to which a key is restricted, or None if it has all rights of its user.

# The built-in roles, which cannot be changed. Admins can define additional roles.
ROLES: Mapping[str, Grants] = {
    "admin": (Grant(ADMIN),),
    "manager": (Grant(PUSH, EVERYTHING), Grant(PULL, EVERYTHING)),
    "other": (),
    "monitor": (Grant(SEE, EVERYTHING),),
}


def rights_on(name: str, grants: Iterable[Grant]) -> frozenset[str]:
    """Return the rights that these grants give on a queue or topic."""
    rights = {grant.right for grant in grants if grant.covers(name)}
    if ADMIN in rights:
        return frozenset(RIGHTS)
    return frozenset(rights | {SEE} if rights else rights)


def describe_scope(scope: Iterable[Grant | str]) -> str:
    """Return the words with which errors name a token's scope."""
    return f"{SCOPE_WORDS} {', '.join(map(str, scope))}"


def explain_denial(grants: Iterable[Grant], scope: Scope, rights: Iterable[str], name: str, remedy: str) -> str:
    """Return the hint for a caller who has none of these rights on `name`.

    `grants` are the user's grants, and `scope` restricts the caller's token. `remedy` says how the user can get such a
    right. That is needless if only the scope lacks the right, and it is not enough if the scope lacks the right too.
    """
    if scope is None:
        return remedy

    required = frozenset(rights)
    scope_text = describe_scope(scope)
    if required & rights_on(name, grants):
        return f"{scope_text}: use another one"
    if required & rights_on(name, scope):
        return remedy
    return f"{scope_text}, so another token is needed too; {remedy}"


class Rule(NamedTuple):
    """The permissions that an operation requires.

    - `rights`: the caller needs one of these rights on each queue or topic that an argument names, unless the
      argument's `Kind` requires a different right.
    - `own`: this right is enough for objects that the caller submitted or created.
    - `everywhere`: the caller needs the rights on `*`.
    - `expired`: an expired key is still accepted, for up to `lease_max` after it expired.
    """

    rights: frozenset[str] = frozenset()
    own: str = ""
    everywhere: bool = False
    expired: bool = False


def may(*rights: str, own: str = "") -> Rule:
    """Return a rule that allows users who have any of these rights."""
    return Rule(frozenset(rights), own)


ANYONE = Rule()  # Open to all users. The operation filters its reply, or checks permissions itself.
# For operations on a lease, whose holder's right to pull was checked when the lease was granted.
HOLDER = Rule(expired=True)
OVERSEER = Rule(frozenset([SEE]), everywhere=True)
ADMINS = Rule(frozenset([ADMIN]), everywhere=True)


def is_narrow_push(scope: Sequence[Grant], queue: str) -> bool:
    """Return whether a token's scope allows pushing to a queue, but lacks an admin's rights."""
    may_push = any(grant.right == PUSH and grant.covers(queue) for grant in scope)
    return may_push and all(grant.right != ADMIN for grant in scope)
