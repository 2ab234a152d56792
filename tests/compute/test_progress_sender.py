"""Reports of running jobs on their way to the broker."""

from types import SimpleNamespace
from typing import Any

from penstock.compute.pool.progress_sender import ProgressSender
from penstock.compute.tasks.progress import JobReport


class Message:
    """Records log lines. `answered`: whether the broker has answered."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.answered = False

    def log(self, *lines: str) -> Any:
        self.lines += lines
        return SimpleNamespace(done=lambda: self.answered)


def report(line: str) -> JobReport:
    made = JobReport()
    made.add(None, [line])
    return made


def test_lines_keep_their_order_when_the_daemon_answers_late() -> None:
    sender, message = ProgressSender(), Message()
    for line in ("a", "b"):
        sender.send(message, report(line))  # type: ignore[arg-type]
    assert message.lines == ["a"]
    message.answered = True
    sender.send(message, report("c"))  # type: ignore[arg-type]
    sender.send_waiting()
    assert message.lines == ["a", "b", "c"]
