"""Which failures may have broken a process."""

from penstock.compute.protocol.frames import Fault
from penstock.compute.protocol.job_errors import as_shared, pack_error
from penstock.compute.rank.recent_failures import FAILURES_MAX, ROUNDS_MAX, RecentFailures
from penstock.compute.tasks.job_metadata import JobMetadata

FAILED, OTHER_ERROR = (Fault(0, pack_error("RuntimeError", text, 0)) for text in ("no such file", "the device is lost"))
BAD, RETRY, FRESH = JobMetadata("q", 1, 1), JobMetadata("q", 2, 5, failures=4), JobMetadata("q", 3, 1)


def note(failures, job, outcome, task="model"):
    failures.record_call(task, [job], [outcome], failures.count)


def test_a_process_may_be_broken_until_a_later_call_of_the_same_task_succeeds():
    failures = RecentFailures()
    note(failures, FRESH, FAILED._replace(interrupted=True))
    for _ in range(2):
        note(failures, BAD, FAILED)
    assert not failures.may_harm("model", "q", 1), "a job's own failures do not count"
    note(failures, FRESH, b"", "mail")
    failures.record_call("model", [FRESH], [b""], 0)  # This call began before the failures.
    assert failures.may_harm("model", "q", 2)
    failures.record_call("model", [BAD, FRESH], [FAILED, b""], failures.count)
    assert not failures.may_harm("model", "q", 2)


def test_a_survived_failure_is_harmless_elsewhere_only_for_the_same_job_error_and_task():
    first = RecentFailures()
    note(first, BAD, FAILED)
    assert first.take_harmless() == []
    note(first, FRESH, b"")
    harmless = first.take_harmless()

    def may_harm(job, fault, task="model"):
        second = RecentFailures()
        second.learn(harmless)
        note(second, job, fault)
        return second.may_harm(task, "q", 2)

    assert not may_harm(BAD, FAILED)
    assert not may_harm(BAD, as_shared(FAILED))
    assert may_harm(BAD, OTHER_ERROR)
    assert may_harm(FRESH, FAILED)
    assert may_harm(BAD._replace(timestamp=7.0), FAILED), "the queue was created again"
    assert may_harm(BAD, FAILED, "mail")


def test_a_result_in_the_same_call_proves_nothing_and_an_exception_of_several_jobs_names_none():
    failures = RecentFailures()
    failures.record_call("model", [FRESH, BAD], [b"", FAILED], 0)
    assert failures.take_harmless() == []
    failures.record_call("model", [RETRY, FRESH], [FAILED], failures.count)
    assert failures.may_harm("model", "q", 2)
    note(failures, FRESH, b"")
    assert [offset for _, _, offset, _ in failures.take_harmless()] == [BAD.offset]


def test_a_forgotten_failure_counts_as_harmful():
    failures = RecentFailures()
    note(failures, BAD, FAILED)
    for _ in range(FAILURES_MAX):
        note(failures, RETRY, FAILED)
    assert failures.may_harm("model", "q", RETRY.offset)


def test_a_single_attempt_waits_only_while_a_last_retry_waits():
    failures = RecentFailures()
    note(failures, BAD, FAILED)
    assert not failures.refuse_concurrent("mail", FRESH)
    assert failures.refuse_concurrent("model", RETRY)
    assert failures.refuse_concurrent("mail", FRESH)
    assert not failures.end_doubts()
    note(failures, FRESH, b"")
    assert failures.end_doubts()
    assert not failures.refuse_concurrent("mail", FRESH)


def test_a_doubt_ends_although_each_success_is_followed_by_a_newer_failure():
    failures, ended = RecentFailures(), []
    note(failures, BAD, FAILED)
    assert failures.refuse_concurrent("model", RETRY)
    for offset in range(10, 10 + ROUNDS_MAX):
        before = failures.count
        note(failures, BAD._replace(offset=offset), FAILED)
        failures.record_call("model", [FRESH], [b""], before)
        ended.append(failures.end_doubts())
    assert ended == [False] * (ROUNDS_MAX - 1) + [True]
    assert not failures.refuse_concurrent("model", RETRY)
