"""Reports that were not sent yet stay small."""

from penstock.compute.tasks.progress import BUFFER_BYTES_MAX, BUFFER_LINES_MAX, JobReport, clean


def test_many_lines_lose_the_oldest_and_say_how_many() -> None:
    report = JobReport()
    report.add(None, [f"line {n}" for n in range(BUFFER_LINES_MAX + 50)])
    assert report.lines[:2] == ["... 50 lines were left out", "line 50"]
    report.add((0.5, "half"), ["x" * 2000] * 100)
    assert sum(len(line) for line in report.lines) <= BUFFER_BYTES_MAX
    again = JobReport.unpack(report.pack())
    assert (again.lines, again.progress) == (report.lines, (0.5, "half"))


def test_text_that_utf8_cannot_encode_is_replaced() -> None:
    assert clean("a\ud800b", 10) == "a?b"
    assert clean("abcdef", 3) == "abc"
