"""For each law, a bug that breaks it. The processes of a stage plant the bug that `Setup.bug` names."""

import os
import signal
import time
from contextlib import suppress

from sim.planting import PlantedBug

DISPATCH = "penstock.compute.dispatch"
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


def ignore_news(right, harmless, found):
    pass


def run_last_attempts_alone(right, culprits, group):
    return [each._replace(is_single=each.is_single or each.is_last) for each in right(culprits, group)]


def repeat_whole_list(right, how, jobs, faults, seconds, sizing):
    verdict = right(how, jobs, faults, seconds, sizing)
    return type(verdict).HALVE if faults and jobs > 1 else verdict


def predict_nothing(right, next_lease, order):
    return None


def always_drain(right, doubt, oldest_s):
    return True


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
        "penstock.common.system.linux.kill_group_on_exit": lambda right: None,
    },
)
STARTS = bug(
    "no other process learns of a harmless failure", {f"{DISPATCH}.harmless.HarmlessFailures.add": ignore_news}
)
CALLS = bug("each last attempt runs alone", {f"{DISPATCH}.culprits.Culprits.separate": run_last_attempts_alone})
RUNS = bug("a returned error repeats its whole list", {f"{DISPATCH}.verdicts.decide": repeat_whole_list})
LEASES = bug(
    "one estimate sizes the leases of all queues", {f"{DISPATCH}.leasing.NextLease.find_queue": predict_nothing}
)
SLOTS = bug("a worker in doubt gets no jobs", {f"{DISPATCH}.concurrent_load.Doubt.should_drain": always_drain})
