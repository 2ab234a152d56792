"""The laws for handlers. Each yields its violations, and judges a chain that has settled all its inputs."""

from collections import Counter
from collections.abc import Iterator

from .history import History
from .plan import choose_key


def forwarded(history: History) -> Iterator[str]:
    """Every input leads to all its results. No input is bad, so a dead letter is no excuse."""
    arrivals = {(result.number, result.path) for result in history.results}
    for number in range(history.input_count):
        for path in history.plan.paths:
            if (number, path) not in arrivals:
                yield f"the result {path} of input {number} is lost"


def genuine(history: History) -> Iterator[str]:
    """Every result belongs to an input, and has the key of that input."""
    paths = history.plan.paths
    for result in history.results:
        has_input = result.number in range(history.input_count) and result.path in paths
        if not has_input:
            yield f"{result} belongs to no input"
        elif result.key != choose_key(result.number):
            yield f"{result} lacks the key of its input"


def once(history: History) -> Iterator[str]:
    """Only a kill, a failover or the end of the grace period repeats a result, and only of an input of that time."""
    for result, count in Counter(history.results).items():
        is_excused = history.plan.may_repeat and result.number in history.disturbed_inputs
        if count > 1 and not is_excused:
            yield f"{result} has arrived {count} times"


def key_order(history: History) -> Iterator[str]:
    """With `ordered_by="key"`, the results of each key first arrive in the order of their inputs, despite any event."""
    if not history.plan.keyed:
        return
    latest_by_key = {}
    for result in dict.fromkeys(history.results):
        latest = latest_by_key.get(result.key, result)
        if result < latest:
            yield f"{latest} overtook {result}"
        latest_by_key[result.key] = max(latest, result)


LAWS = (forwarded, genuine, once, key_order)


def judge(history: History) -> dict[str, list[str]]:
    """Return the violations of each law that is broken."""
    return {law.__name__: violations for law in LAWS if (violations := [*law(history)])}
