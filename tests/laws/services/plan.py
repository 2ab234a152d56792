"""Draws a service, its queues and its troubles from a seed."""

from random import Random
from types import SimpleNamespace

INPUTS, KEYS, BAD = 24, 3, frozenset({7, 16})
PUT_OFF, DELAY_S = frozenset({2, 11, 12}), 0.5
NOTES, LARGE_NOTES_MAX, NOTE_SIZE_MAX = 12, 4, 50
FAULTS = ("kill_worker", "kill_primary", "lose_reply")
CONCURRENT = ("gather", "workers", "run_workers")  # These handlers share one consumer and its producers.
SINGLE_SENDS = ("send", "json", "id", "once", "two_outputs", "new_producer")
BULK_SENDS = ("send_many", "ids", "shared_ids", "send_all", "head_and_all", "submit")
# These depend on the order of one client's requests, or use no producer.
SENDS_OF_THE_CLIENT = ("submit", "transaction", "outputs")
# The first values make up the manual's loop. A repeated value is drawn more often.
CHOICES = {
    "event": ("none", "none", *FAULTS, "stop", "reader_away", "output_late"),
    "bad": ("none",) * 9 + ("raise", "nack", "too_large") * 3 + ("reject", "reject_error", "not_found"),
    "style": ("sync", "asyncio"),
    "receive": ("loop", "loop", "run", "run", "until_empty", "many", *CONCURRENT),
    "send": ("send", "json", *SINGLE_SENDS, *BULK_SENDS, "with_producer", "transaction", "outputs"),
    "receipt": ("ignore",) * 10 + ("result", "result", "wait"),
    "settle": ("ack", "ack", "complete", "ack_wait", "ack_many", "flush_ack"),
    "source": ("queue", "queue", "topic"),
    "keyed": (False, False, True),
    "linger": (0, 0, 0, 0.01, 2),
    "batch_max": (1000, 1000, 1000, 3),
    "prefetch": (None, None, 0, 10),
    "max_leased": (None, None, None, 1, 5),
    "max_failures": (5, 2),
    "limit": ("none", "none", "max_messages", "max_messages", "max_bytes"),
    "lease": (30, 30, 3),
    "work": (0, 0, 0.02),
    "work_after": (0, 0, 0, 0.01),  # The seconds between a handler's sends and its flush or ack.
    # With a marker, each output is a batch of its own, except for the last one, which is sent in this way.
    "marker": ("none", "transaction", "submit"),
    "put_off": (False, False, True),  # Whether a handler of `run` raises `RetryLater` for the first run of some inputs.
    # Which client first sends notes, some of which are too large. The service's client has a consumer.
    "notes": ("none", "none", "own_client", "service_client"),
    # Who calls the producers: the handler, a thread or task that never receives, or either through a second client.
    "sender": ("handler", "handler", "helper", "second_client", "helper_of_second_client"),
}


class Plan(SimpleNamespace):
    """A `seed`, and an attribute for each part in `CHOICES`."""

    def __str__(self) -> str:
        return " ".join(f"{part}={value}" for part, value in self.unusual.items())

    def changed(self, **parts: object) -> Plan:
        return Plan(**vars(self) | parts)

    @property
    def unusual(self) -> dict[str, object]:
        """The choices that differ from the manual's loop."""
        return {part: getattr(self, part) for part, values in CHOICES.items() if getattr(self, part) != values[0]}

    @property
    def moment(self) -> int:
        """When the event happens. For a fault, this counts the service's calls."""
        return Random(self.seed).randrange(8, 120)

    @property
    def bad_inputs(self) -> frozenset[int]:
        return frozenset() if self.bad == "none" else BAD

    @property
    def may_refuse(self) -> bool:
        """Whether the broker may refuse a batch, which a transaction or a job then overtakes."""
        return self.limit != "none" or self.event == "output_late" or self.bad == "too_large"

    @property
    def output_queues(self) -> list[str]:
        return ["out", "out2"] if self.send == "two_outputs" else ["out"]

    def lines_of(self, number: int) -> list[tuple[int | None, int]]:
        """Return the outputs of an input as (input, position). An output that several inputs share has no input."""
        own = [(number, at) for at in range(Random(self.seed + 1000 * number).choice([1, 1, 2, 4]))]
        return [*own, (None, number // 4)] if self.send == "shared_ids" else own


def draw(seed: int, base: str = "drawn", **changes: object) -> Plan:
    """Return the plan of a seed. With `base="manual"`, the parts that are not changed are as in the manual's loop."""
    if base not in ("drawn", "manual"):
        raise ValueError("base must be drawn or manual")
    for part, value in changes.items():
        if part not in CHOICES:
            raise ValueError(f"a plan has no part {part}; its parts are {', '.join(CHOICES)}")
        if isinstance(CHOICES[part][0], str) and value not in CHOICES[part]:
            raise ValueError(f"{part} must be one of {', '.join(dict.fromkeys(CHOICES[part]))}")
    parts = {}
    for part in CHOICES:
        values = _candidates(part, parts)
        parts[part] = changes.get(part, values[0] if base == "manual" else Random(f"{seed} {part}").choice(values))
    return Plan(seed=seed, **parts)


def _candidates(part: str, earlier: dict[str, object]) -> tuple:
    values = CHOICES[part]
    if part == "settle" and earlier["send"] == "shared_ids":
        # `flush` would report that the whole batch was refused, and the program would ignore that.
        return tuple(value for value in values if value != "flush_ack")
    if part == "settle" and earlier["receive"] in CONCURRENT:
        return (*values, "flush_ack", "flush_ack")
    if part == "marker" and earlier["send"] not in ("send", "send_many", "two_outputs"):
        return values[:1]
    if part == "sender" and (earlier["marker"] != "none" or earlier["send"] in SENDS_OF_THE_CLIENT):
        return values[:1]
    if part == "linger" and earlier["keyed"]:
        return (*values, 2)
    return values
