"""Released clients match these texts, so the broker must keep them letter for letter."""

from penstock.protocol import refusal_texts as texts
from penstock.protocol.job_status import PARENT_FAILED


def test_the_texts_are_those_that_released_clients_match():
    assert texts.describe_missing(texts.QUEUE_OR_TOPIC, "work") == "there is no queue or topic 'work'"
    assert texts.describe_unknown("argument", "tenant") == "unknown argument 'tenant'"
    assert texts.describe_loss("its lease ended") == "its lease ended too often"
    assert (texts.FAILED_TOO_OFTEN, texts.CANCELLED) == ("it failed too often", "it was cancelled")
    assert (
        f"{PARENT_FAILED}: {texts.describe_cause('work', 3, 'dead')}"
        == "a job that it waited for has failed: work/3 is dead"
    )


def test_each_text_is_recognised_and_no_other():
    missing = texts.describe_missing(texts.QUEUE_OR_TOPIC, "work")
    assert (texts.parse_missing(missing), texts.is_queue_missing(missing)) == (("queue or topic", "work"), True)
    assert not texts.is_queue_missing(texts.describe_missing("table", "work"))
    assert [*map(texts.is_loss, (texts.describe_loss("its lease ended"), texts.FAILED_TOO_OFTEN))] == [True, False]
    for status in ("dead", "expired", "cancelled"):
        assert texts.parse_cause(f"{PARENT_FAILED}: {texts.describe_cause('work', 3, status)}") == "work/3"
    assert texts.parse_cause(f"{PARENT_FAILED}: the queue work was deleted") is None
