"""Declares the properties that a message may have in addition to its body and headers.

To add a property:

1. Add an entry to `PROPERTIES`, under the name that users see.
2. Add it to the TypedDict in `client/types/message_options.py`, for type checkers.
3. Use it where it takes effect, as `extent.properties["NAME"]`.

Validation, packing, command-line flags, the table in docs/reference/protocol.md and the tests' invalid requests are all
derived from the entry.

The retry properties are the same as the queue's retry options, and a message that omits one uses its queue's value. For
both queues and messages, `max_failures=None` means no limit.
"""

from typing import Any, NamedTuple

from .access import SEE
from .kinds import Each, Integer, Kind, ListOf, Milliseconds, Moment, OneOf, OneOrEach, QueueName, Row, Text
from .limits import DELAY_MAX_MS, ID_MAX, OFFSET_MAX, PARENTS_MAX, PRIORITY_MAX, TENANT_MAX
from .queue_options import OPTIONS

PARENT = Row(queue=QueueName(SEE), first_offset=Integer(0, OFFSET_MAX), count=Integer(1, OFFSET_MAX))
NO_TENANT = ""  # Stands for the jobs without a tenant wherever tenants are compared.


class Tenant(Text):
    """A validator for the name of a tenant. It also takes the integer or UUID that identifies a customer."""

    metavar = "NAME"

    def pack(self, user_value: Any, name: str) -> Any:
        is_id = (hasattr(user_value, "__index__") and not isinstance(user_value, bool)) or type(
            user_value
        ).__name__ == "UUID"
        return super().pack(str(user_value) if is_id else user_value, name)


class Property(NamedTuple):
    """The declaration of one message property.

    `name` is its name on the wire. `default` is the value that applies if it is omitted. `repeats` is true if the jobs
    of a schedule may have it.
    """

    name: str
    kind: Kind
    help: str
    default: Any = None
    repeats: bool = False

    @property
    def item_kind(self) -> Kind:
        """Return the validator for this property's value on a single message, rather than on a batch."""
        return self.kind.item if isinstance(self.kind, Each) else self.kind


PROPERTIES = {
    "priority": Property(
        "priority", Integer(0, PRIORITY_MAX), "Priority: 9 is delivered first, 0 last.", 0, repeats=True
    ),
    "delay": Property("delay_ms", OneOrEach(Milliseconds(0, DELAY_MAX_MS)), "Deliver the message after this delay.", 0),
    "due": Property("due_ms", OneOrEach(Moment()), "Deliver the message at this time."),
    "ttl": Property(
        "ttl_ms",
        Milliseconds(1, DELAY_MAX_MS),
        "Expire the message if it is still waiting after this long.",
        repeats=True,
    ),
    "id": Property("ids", Each(Text(ID_MAX, 1)), "Deduplication id: the queue accepts only one message with this id."),
    "after": Property("after", ListOf(PARENT, PARENTS_MAX), "Job or job array that must finish first."),
    "on_failure": Property(
        "on_failure",
        OneOf("cancel", "release"),
        "Whether to cancel or release this job if a job that it waits for fails.",
        "cancel",
    ),
    "tenant": Property(
        "tenant", Tenant(TENANT_MAX, 1), "Customer or group that takes turns in a fair queue.", repeats=True
    ),
    **{
        option.user_name: Property(option.name, option.kind, option.help, repeats=True)
        for option in OPTIONS.values()
        if option.on_messages
    },
}
# The properties that a task can declare for its jobs, keyed by their wire names.
TASK_PROPERTIES = {
    declaration.name: declaration.kind
    for name, declaration in PROPERTIES.items()
    if declaration.repeats and name not in ("ttl", "tenant")
}
