"""Sends the value of a case through a broker in this process, as an argument, a result, an event and text."""

import logging.handlers
from types import ModuleType
from typing import NamedTuple

import penstock
import penstock.testing
from penstock.client.jobs.written import mark_as_text
from penstock.common.warnings import warn_once
from penstock.protocol.digits import parse_exactly

from .control import load_module
from .source import Case

JSON_PATHS = ("event", "text")
PATHS = ("argument", "result", *JSON_PATHS)
WAIT_S = 60
TASKS_PER_QUEUE = 100  # The broker limits the number of different tasks in a queue.
TASKS = {
    "argument": "def run(value: {hint}) -> None:\n    RECEIVED.append(value)",
    "result": "def run() -> {hint}:\n    return VALUE",
}
TASKS["text"] = TASKS["argument"]


class Outcome(NamedTuple):
    """What has arrived. A refusal is an error that Penstock raises on purpose, and any other error is a crash."""

    value: object = None
    refusal: str = ""
    crash: str = ""
    warnings: tuple[str, ...] = ()


class Courier:
    """Sends values through one broker, and records the warnings."""

    def __init__(self, broker: penstock.testing.Broker, client: penstock.Client) -> None:
        self._broker = broker
        self._client = client
        self._task_count = 0
        self._log = logging.handlers.BufferingHandler(10_000)
        self._log.setLevel(logging.WARNING)
        logging.getLogger("penstock").addHandler(self._log)
        client.create_queue("events")
        self._producer = client.producer("events")
        self._consumer = client.consumer("events")

    def send(self, case: Case, module: ModuleType, path: str, text: bytes = b"") -> Outcome:
        """Send the value along one path. `text` is its JSON, for the path "text"."""
        self._log.flush()
        warn_once.cache_clear()
        try:
            outcome = self._send_event(module) if path == "event" else self._send_job(case, module, path, text)
        except Exception as error:
            report = f"{type(error).__name__}: {error}"
            outcome = Outcome(refusal=report) if _is_refusal(error, path) else Outcome(crash=report)
        return outcome._replace(warnings=tuple(record.getMessage() for record in self._log.buffer))

    def _send_job(self, case: Case, module: ModuleType, path: str, text: bytes) -> Outcome:
        source = f"{case.header}from {module.__name__} import *\nRECEIVED = []\n{TASKS[path].format(hint=case.hint)}"
        tasks = load_module(f"{module.__name__}_{path}", source)
        self._task_count += 1
        queue = f"jobs{self._task_count // TASKS_PER_QUEUE}"
        task = penstock.task(queue=queue, name=tasks.__name__, max_failures=1, typed=case.is_typed or None)(tasks.run)
        if path == "text":
            arguments = {"value": parse_exactly(text)}
            options = mark_as_text(queue, arguments, {"task": task.name, "create": True, "max_failures": 1})
            job = self._client.submit(queue, arguments, **options)
        else:
            job = task.submit(self._client, *[module.VALUE] * (path == "argument"))
        self._broker.run_tasks(queue, task)
        result = job.result(WAIT_S)
        return Outcome(result if path == "result" else tasks.RECEIVED[0])

    def _send_event(self, module: ModuleType) -> Outcome:
        self._producer.send_json(module.VALUE)
        self._producer.flush()
        message = self._consumer.receive(WAIT_S)
        message.ack()
        return Outcome(message.json(module.ANNOTATION))


def _is_refusal(error: Exception, path: str) -> bool:
    if isinstance(error, penstock.JobFailed):
        return "ResultError" in str(error) or "InvalidArgument" in str(error)
    return isinstance(error, penstock.InvalidArgument) or (path == "event" and type(error) is ValueError)
