"""For each law, a bug that breaks it. The processes of a stage plant the bug that `Setup.bug` names."""

import os
import signal
import time
from contextlib import suppress

from sim.planting import PlantedBug

SOURCE = "penstock.compute.pool.queue_source.QueueSource"
leased = []


def reject_instead(right, source, messages, errors):
    for message, error in zip(messages, errors, strict=True):
        source.reject(message, "failed", error)


def stop_leasing(right, source, count, timeout_s):
    if len(leased) >= 10:
        time.sleep(timeout_s)
        return []
    leased.extend(found := right(source, count, timeout_s))
    return found


def prefer_most_used(right, shares, *args):
    return right(shares, *args)[::-1]


def ignore_keys(right, headers):
    return None


def drop_first_results(right, source, messages, results):
    if messages[0].attempt == 1:
        source.release(messages)
    else:
        right(source, messages, results)


def spare_children(right, pid, number=signal.SIGKILL):
    with suppress(ProcessLookupError):
        os.kill(pid, number)


def bug(name, wrong):
    return PlantedBug(name, rule=0, feature="", wrong=wrong)


ALONE = bug("a failed job gets no retry", {f"{SOURCE}.fail": reject_instead})
BUSY = bug("a pool stops asking for jobs", {f"{SOURCE}.take": stop_leasing})
TURN = bug("the most used queue comes first", {"penstock.compute.dispatch.leasing.QueueShares.order": prefer_most_used})
ORDER = bug("the broker ignores keys", {"penstock.broker.requests.message_properties.keys_of": ignore_keys})
BOUNDED = bug("a pool hands back finished jobs", {f"{SOURCE}.complete": drop_first_results})
GONE = bug(
    "a worker is killed without its children",
    {
        "penstock.compute.process.process_table.kill_family": spare_children,
        "penstock.common.system.linux.kill_group": spare_children,
        "penstock.common.system.linux.take_group_along": lambda right: None,
    },
)
