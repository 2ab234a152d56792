"""Sends the values of a generated program, and writes what has arrived to a file that is named after `JOB_ID`."""

import json
import logging.handlers
import os
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path

import probe
import pydantic

import penstock
import penstock.testing

WAIT_S = 100


def run_calls(rows):
    if os.environ["JOB_ID"].startswith("control"):
        executor = ProcessPoolExecutor(1, get_context("fork"))
    else:
        executor = penstock.Executor.local("study", max_workers=1)
    with executor:
        futures = [executor.submit(call, *[make()] * (role in ("argument", "echo"))) for _, role, call, make, _ in rows]
        _save([(row[0], _read(future, row[1], row[4])) for row, future in zip(rows, futures, strict=True)])


def _read(future, role, use):
    """Return the description of a call's outcome, and the time at which it ran. A failed call is never reused."""
    error = future.exception(WAIT_S)
    if role == "error" and type(error) is LookupError:
        return probe.observe(error.args[0], use), None
    value, time = future.result() if error is None else (repr(error), None)
    return probe.observe(value, use) if role in ("result", "echo") and error is None else value, time


def run_jobs(rows):
    found = []
    for number, role, task, make, expect in rows:
        try:
            result = task.enqueue(**{"v": make()} if role == "argument" else {}).result(timeout=WAIT_S)
            described = result if role == "argument" else probe.describe(result)
        except (penstock.InvalidArgument, penstock.JobFailed) as error:
            kind = "InvalidArgument" if isinstance(error, penstock.InvalidArgument) else "JobFailed"
            described = f"{kind}: {error}"
        found.append((number, described, probe.describe(expect())))
    _save(found)


def run_events(rows):
    found, warnings = [], logging.handlers.BufferingHandler(1000)
    logging.getLogger("penstock").addHandler(warnings)
    with penstock.testing.Broker() as broker, broker.connect() as client:
        client.create_queue("events")
        producer, consumer = client.producer("events"), client.consumer("events")
        for number, annotation, make, expect in rows:
            warnings.flush()
            try:
                producer.send_json(make())
                (message := consumer.receive(WAIT_S)).ack()
                described = probe.describe(message.json(annotation), True)
            except (penstock.InvalidArgument, ValueError) as error:
                described = f"refused: {error}"
            warning_texts = [record.getMessage() for record in warnings.buffer]
            fails_in_pydantic = described.startswith("refused: ") and _fails_in_pydantic(annotation, make())
            found.append((number, described, probe.describe(expect(), True), warning_texts, fails_in_pydantic))
    _save(found)


def _fails_in_pydantic(annotation, value):
    """Return whether pydantic refuses its own JSON of a value, as it does for an enum whose values are tuples."""
    try:
        adapter = pydantic.TypeAdapter(annotation)
        adapter.validate_json(adapter.dump_json(value, round_trip=True))
    except pydantic.ValidationError:
        return True
    except pydantic.PydanticUserError, ValueError:  # pydantic cannot describe the class or write the value.
        return False
    return False


def _save(found):
    Path(f"{os.environ['JOB_ID']}.json").write_text(json.dumps(found))
