"""Puts the statistics of a study into words and numbers: a headline, tables, and advice for the next study.

A study is a set of jobs in one queue. Rank time is time multiplied by the number of ranks (a pool's processes).
"""

from collections.abc import Iterator
from math import ceil, inf
from typing import Any, Final

from ...common.units import age_text, size_text
from ...protocol.job_status import JobStatus
from .summary import TOP, WASTED, Distribution, Summary, WorstJob

PERCENTILES: Final = (50, 90, 95, 99)
MEMORY_MARGIN: Final = 1.2  # The advice is to ask for this multiple of the most memory that a job has used.
NOTABLE: Final = 0.1  # Lost time is mentioned if it is at least this fraction of the whole.
NOTABLE_S: Final = 1.0  # Lost time is never mentioned if it is shorter than this.
REQUESTS_SHOWN: Final = 3


def fields_of(study: Summary) -> dict[str, Any]:
    """Return the statistics as plain values, for JSON."""
    # The unary `+` drops the statuses with a count of 0. `inf` and 0 stand for unknown times, and become None.
    return {
        "id": study.id, "jobs": study.total, "statuses": dict(+study.counts),
        "retried": sum(count for _, count, _ in study.retries),
        "submitted_ms": None if study.submitted_ms == inf else study.submitted_ms,
        "ended_ms": None if study.unfinished else study.ended_ms or None,
        "elapsed_seconds": study.elapsed_s, "left_seconds": study.remaining_s, "busy": study.busy,
        "rank_seconds": study.capacity_s, "attempts": dict(study.attempts),
        "seconds": _percentiles(study.seconds), "memory_bytes": _percentiles(study.memory, int),
        "memory_shared": study.is_memory_shared, "cpu_cores": cores_used(study),
        "slowest": rows_of(study, study.slowest.jobs()), "largest": rows_of(study, study.largest.jobs()),
        "over_memory": study.over_memory_count, "errors": errors_of(study),
        "lost_pools": [{"name": pool.name, "host": pool.host, "lost_ms": pool.ended_ms} for pool in study.lost_pools],
        "advice": [*advice_of(study)], "functions": study.functions,
    }  # fmt: skip


def _percentiles(values: Distribution, convert: Any = float) -> dict[str, float] | None:
    percentiles = {f"p{percent}": values.percentile(percent) for percent in PERCENTILES} | {"max": values.maximum}
    return {name: convert(value) for name, value in percentiles.items()} if values.total else None


def rows_of(study: Summary, jobs: list[WorstJob]) -> list[dict[str, Any]]:
    return [
        {"id": f"{study.queue}/{job.offset}", "status": job.status, "seconds": job.seconds}
        | {"memory_bytes": job.memory_bytes, "host": job.host or None}
        | _call_of(study, job.offset)
        for job in jobs
    ]


def errors_of(study: Summary) -> list[dict[str, Any]]:
    """Return the most common kinds of error. An error that only one job has is given in full."""
    return [
        {"jobs": count, "error": kind if count > 1 else study.examples[kind][1].partition("\n")[0]}
        | {"example": f"{study.queue}/{study.examples[kind][0]}"}
        | _call_of(study, study.examples[kind][0])
        for kind, count in study.errors.most_common(TOP)
    ]


def _call_of(study: Summary, offset: int) -> dict[str, str]:
    return {"call": study.calls[offset]} if offset in study.calls else {}


def functions_of(study: Summary) -> list[dict[str, str]]:
    """Return the statuses and times of each function as text."""
    times = {"median": "median_seconds", "longest": "max_seconds", "total": "seconds"}
    return [
        {"function": row["function"], "jobs": ", ".join(f"{count:,} {name}" for name, count in row["statuses"].items())}
        | {title: "-" if row[key] is None else age_text(row[key]) for title, key in times.items()}
        for row in study.functions
    ]


def cores_used(study: Summary) -> float | None:
    """Return the number of cores that a job has kept busy on average."""
    return study.cpu_us.total() / took_us if (took_us := study.cpu_took_us.total()) else None


def statuses_text(study: Summary) -> str:
    """Describe the statuses of the jobs, as in "1,497 done, 3 dead"."""
    return ", ".join(f"{count:,} {status}" for status, count in (+study.counts).most_common())


def headline(study: Summary) -> dict[str, str]:
    """Return the main statistics as short phrases, by label. A label is left out if nothing is known about it."""
    lines = {"jobs": f"{study.total:,} ({statuses_text(study)})"}
    if retried := sum(count for _, count, _ in study.retries):
        lines["jobs"] += f", after {_format_count(retried, 'retry', 'retries')}"

    if (elapsed_s := study.elapsed_s) is not None:
        remaining_text = "" if (remaining_s := study.remaining_s) is None else f", about {age_text(remaining_s)} left"
        lines["elapsed"] = age_text(elapsed_s) + (f" so far{remaining_text}" if study.unfinished else "")
    # `busy` is the fraction of the pools' rank time that went into these jobs. A period's `owner` is its pool.
    if (busy := study.busy) is not None:
        pools = _format_count(len({period.owner for period in study.periods}), "pool")
        lines["ranks"] = (
            f"{100 * busy:.0f} % busy with these jobs, of {age_text(study.capacity_s)} of rank time in {pools}"
        )

    if study.seconds.total:  # `total` is the number of jobs that were measured.
        # Multiplying by a boolean adds the note only if some jobs are unfinished.
        lines["duration"] = _format_spread(study.seconds, age_text, "longest") + " (of the finished jobs)" * bool(
            study.unfinished
        )

    if study.memory.total:
        memory_note = " (of processes that several jobs shared)" if study.is_memory_shared else ""
        if study.memory.total < study.seconds.total:
            memory_note += f" (measured for {study.memory.total:,} of {study.seconds.total:,} jobs)"
        lines["memory"] = _format_spread(study.memory, lambda size: size_text(int(size)), "largest") + memory_note

    if (cores := cores_used(study)) is not None:
        lines["CPU"] = f"{cores:.2f} cores for each job, on average"
    return lines


def _format_spread(values: Distribution, format_value: Any, max_label: str) -> str:
    return (
        f"median {format_value(values.percentile(50))}, 95 % up to {format_value(values.percentile(95))}, "
        f"{max_label} {format_value(values.maximum)}"
    )


def _format_count(count: int, singular: str, plural: str = "") -> str:
    return f"1 {singular}" if count == 1 else f"{count:,} {plural or singular + 's'}"


# -- advice ------------------------------------------------------------------------------------------------------------


def advice_of(study: Summary) -> Iterator[str]:
    """Yield sentences that say where time was lost, and what to ask for next time."""
    if study.began_us < inf:
        yield from _advise_on_time(study)
        yield from _advise_on_memory(study)
        yield from _advise_on_cores(study)


def _advise_on_time(study: Summary) -> Iterator[str]:
    """Yield a sentence for each notable way in which the study has lost time."""
    elapsed_s = study.elapsed_s or 0.0
    paused_s = sum(until_ms - from_ms for from_ms, until_ms in study.pauses_ms) / 1000
    notable_s = max(NOTABLE_S, NOTABLE * (elapsed_s - paused_s))

    yield from _describe_standstills(study, paused_s, notable_s)
    yield from _describe_wasted_attempts(study)
    yield from _explain_idle_ranks(study, elapsed_s, notable_s)


def _describe_standstills(study: Summary, paused_s: float, notable_s: float) -> Iterator[str]:
    """Yield sentences about lost pools, and about times of at least `notable_s` in which no job could run."""
    start_ms, _ = study.window_ms
    if paused_s >= notable_s:
        yield f"The elapsed time includes {age_text(paused_s)} between the end of the jobs and their retries."
    if (waited_s := (start_ms - study.submitted_ms) / 1000) >= notable_s:
        yield f"The first job started {age_text(waited_s)} after it was submitted."
    for pool in study.lost_pools[:REQUESTS_SHOWN]:
        when = age_text(max(0.0, pool.ended_ms - start_ms) / 1000)
        yield f"The pool {pool.name} on {pool.host} was lost about {when} after the first job had started."
    if study.periods and (without_s := _without_pool_s(study)) >= notable_s:
        yield f"For {age_text(without_s)}, none of the pools that ran these jobs was running."


def _describe_wasted_attempts(study: Summary) -> Iterator[str]:
    """Yield a sentence if the attempts that did not succeed have taken a notable part of the rank time."""
    # The work up to an attempt's last save is not wasted.
    wasted_us = sum(study.busy_us[status] for status in WASTED) - study.saved_us
    wasted_count = sum(study.attempts[status] for status in WASTED)
    when = ", after their last save" if study.saved_us else ""
    if wasted_us >= max(1e6 * NOTABLE_S, NOTABLE * study.busy_us.total()):
        attempts = _format_count(wasted_count, "attempt")
        yield f"{age_text(wasted_us / 1e6)} of rank time went into {attempts} that did not succeed{when}."


def _explain_idle_ranks(study: Summary, elapsed_s: float, notable_s: float) -> Iterator[str]:
    """Yield a sentence if ranks were idle because a slow job ran on at the end (the tail), or jobs are very short."""
    busy = study.busy  # the fraction of the pools' rank time that went into the jobs
    if busy is None or not study.seconds.total:
        return

    median_s = study.seconds.percentile(50)
    tail_s = study.tail_s
    slowest = next(iter(study.slowest.jobs()), None)
    is_tail = tail_s >= notable_s and not study.counts[JobStatus.QUEUED] and busy < 1 - NOTABLE
    if is_tail and slowest is not None and slowest.seconds > 3 * median_s:
        yield (
            f"Ranks were idle during the last {age_text(tail_s)}, because no job was left to start. The slowest job, "
            f"{study.queue}/{slowest.offset}, ran for {age_text(slowest.seconds)}, and the median is "
            f"{age_text(median_s)}. Submit the slow jobs first, or split them."
        )
    elif (
        busy < 0.5 and study.seconds.percentile(95) < 0.001 and study.seconds.total >= 1_000 and elapsed_s >= NOTABLE_S
    ):
        yield "The jobs are so short that handing them out takes longer than running them. Give each job more work."


def _without_pool_s(study: Summary) -> float:
    """Return the seconds of the study in which none of its pools was running, without the pauses before retries."""
    covered_ms = 0.0
    (position_ms, end_ms) = study.window_ms
    length_ms = end_ms - position_ms
    for start_ms, stop_ms in sorted([*map(study.overlap_ms, study.periods), *study.pauses_ms]):
        covered_ms = covered_ms + max(0.0, stop_ms - max(position_ms, start_ms))
        position_ms = max(position_ms, stop_ms)
    return (length_ms - covered_ms) / 1000


def _advise_on_memory(study: Summary) -> Iterator[str]:
    """Yield sentences about jobs that exceeded their memory, and about how much memory to ask for."""
    if count := study.over_memory_count:
        worst = study.over_memory.jobs()[0]
        yield (
            f"{_format_count(count, 'job')} used more memory than {'it' if count == 1 else 'they'} asked for: "
            f"{study.queue}/{worst.offset} asked for {size_text(worst.asked_bytes)} and used "
            f"{size_text(worst.memory_bytes or 0)}."
        )

    if study.unfinished:  # The largest job may be yet to come.
        return

    # For each of the most common amounts that jobs asked for, suggest another if it was far too high or too low.
    # `used` is the distribution of these jobs' peak memory, and its `total` is their number.
    common_requests = sorted(study.memory_by_request.items(), key=lambda item: -item[1].total)[:REQUESTS_SHOWN]
    for requested_bytes, used in common_requests:
        enough_bytes = _round_up_memory(MEMORY_MARGIN * used.maximum)
        if enough_bytes <= 0.75 * requested_bytes or used.maximum > requested_bytes:
            yield (
                f"Jobs asked for {size_text(requested_bytes)} of memory, and 95 % used at most "
                f"{size_text(int(used.percentile(95)))}. {_suggest_memory_option(enough_bytes)}"
            )
    if not common_requests and study.memory.maximum >= 1 << 30:  # 1 GiB
        yield (
            f"The jobs asked for no memory, and used up to {size_text(int(study.memory.maximum))}. "
            f"{_suggest_memory_option(_round_up_memory(MEMORY_MARGIN * study.memory.maximum))}"
        )


def _round_up_memory(size: float) -> int:
    """Round a size in bytes up to a multiple of 50 MiB, of 0.5 GiB above 1 GiB, or of 1 GiB above 3 GiB."""
    if size > 3 << 30:
        step = 1 << 30
    elif size > 1 << 30:
        step = 1 << 29
    else:
        step = 50 << 20
    return ceil(size / step) * step


def _suggest_memory_option(size: int) -> str:
    option = f"{size / 2**30:g}GiB" if size % (1 << 29) == 0 else f"{size >> 20}MiB"
    return f"With --memory {option}, the largest would have room."


def _advise_on_cores(study: Summary) -> Iterator[str]:
    """Yield a sentence if jobs used over 25 % more cores than they asked for, or at most half of them."""
    for requested_cores, took_us in study.cpu_took_us.most_common(REQUESTS_SHOWN):
        used_cores = study.cpu_us[requested_cores] / max(1, took_us)
        if (
            took_us >= 1e6 * NOTABLE_S
            and requested_cores
            and (used_cores > 1.25 * requested_cores or ceil(used_cores - 0.05) <= requested_cores / 2 >= 1)
        ):
            yield f"Jobs asked for {_format_count(requested_cores, 'core')}, and used {used_cores:.1f} on average."
