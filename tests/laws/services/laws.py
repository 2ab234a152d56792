"""The laws for services. Each law yields its violations, and knows nothing about the implementation."""

from collections import Counter
from collections.abc import Iterator

from penstock import TooLarge

from .history import History
from .plan import INPUTS, KEYS

SLACK_S, OUTAGE_S = 3, 5


def forwarded(history: History) -> Iterator[str]:
    """Every input is forwarded, is a dead letter, or is still in its queue."""
    plan = history.plan
    for queue in plan.output_queues:
        lines = set(history.lines(queue))
        missing = [n for n in range(INPUTS) if n not in history.dead and not lines.issuperset(plan.lines_of(n))]
        if len(missing) > history.left:
            yield f"the inputs {missing} are neither in {queue} nor dead"


def innocent(history: History) -> Iterator[str]:
    """Only bad inputs die, and inputs on which the program has crashed, since they may have named the missing queue."""
    if good := history.dead - history.plan.bad_inputs - history.crashed_on:
        yield f"the good inputs {sorted(good)} are dead"


def order(history: History) -> Iterator[str]:
    """No output arrives before one that was sent earlier, and a keyed input keeps the order of each key."""
    plan = history.plan
    for queue in plan.output_queues:
        firsts = {}
        for index in history.arrivals(queue):
            line = history.sent[index].line
            if line[0] is not None and line[0] not in plan.bad_inputs:
                firsts.setdefault(line, index)
        for at, (line, index) in enumerate(firsts.items()):
            chain = history.sent[index].chain
            before = {send.line for send in history.sent[:index] if (send.chain, send.queue) == (chain, queue)}
            for later in [*firsts][at + 1 :]:
                if later in before and line not in before:
                    yield f"{line} overtook {later}, which was sent before it"
                elif plan.keyed and later[0] < line[0] and later[0] % KEYS == line[0] % KEYS:
                    yield f"{line} overtook {later} of the same key"


def once(history: History) -> Iterator[str]:
    """Without an event, a bad input or a restart, nothing is forwarded twice."""
    plan = history.plan
    if plan.event != "none" or plan.bad_inputs or history.restarts:
        return
    for queue in plan.output_queues:
        for line, count in Counter(history.lines(queue)).items():
            if count > 1:
                yield f"{line} is in {queue} {count} times"


def finishes(history: History) -> Iterator[str]:
    """The service settles all its inputs."""
    if history.left:
        yield f"{history.left} inputs are left; the restarts were {dict(Counter(history.restarts))}"


def prompt(history: History) -> Iterator[str]:
    """The service takes at most twice as long, plus a few seconds, as one that waits for each receipt."""
    slack_s = SLACK_S + (OUTAGE_S if history.plan.event == "kill_primary" else 0)
    if history.careful_seconds is not None and history.seconds > 2 * history.careful_seconds + slack_s:
        yield f"it took {history.seconds:.1f} s, and the careful program took {history.careful_seconds:.1f} s"


def delayed(history: History) -> Iterator[str]:
    """Without an event or a restart, an input that was put off waits for its delay."""
    if history.early and history.plan.event == "none" and not history.restarts:
        yield f"the inputs {sorted(history.early)} came back early"


def neighbours(history: History) -> Iterator[str]:
    """Small notes are stored once and in order. A large one takes them with it only if a later note is stored."""
    stored = history.stored_notes
    if stored != sorted(set(stored) - history.large_notes):
        yield f"the queue has the notes {stored}"

    for number, outcome in history.note_outcomes.items():
        if isinstance(outcome, int):
            if stored[outcome : outcome + 1] != [number]:
                yield f"note {number} is not at the offset {outcome} of its receipt"
        elif isinstance(outcome, TooLarge) and number not in history.large_notes:
            is_overtaken = number not in stored and number < max(stored, default=0)
            if not (is_overtaken and "a later message" in str(outcome)):
                yield f"the small note {number} was refused: {outcome}"


LAWS = (forwarded, innocent, order, once, finishes, prompt, delayed, neighbours)


def judge(history: History) -> dict[str, list[str]]:
    return {law.__name__: found for law in LAWS if (found := [*law(history)])}
