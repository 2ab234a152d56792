"""Type checkers know the arguments and the results of tasks."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
# A comment that ignores nothing is an error, too. So each line with one has to be wrong, and all others right.
PROGRAM = """
from typing import assert_type

from penstock import AsyncClient, AsyncJob, Client, Job, task

@task(queue="squares")
def square(x: float, *, exact: bool = False) -> float:
    return x * x

@task
async def fetch(url: str) -> bytes:
    return b""

@task(batch=True)
def together(jobs: list[dict[str, float]]) -> list[float]:
    return []

def right(client: Client) -> None:
    assert_type(square.submit(client, x=3), Job[float])
    assert_type(square.options(delay="10s").submit(client, 3, exact=True).result(), float)
    assert_type(fetch.submit(client, "a"), Job[bytes])
    together.submit(client, x=3.0)

async def right_async(client: AsyncClient) -> None:
    assert_type(await square.submit(client, x=3), AsyncJob[float])
    assert_type(await fetch.submit(client, "a"), AsyncJob[bytes])

def wrong(client: Client) -> None:
    square.submit(client, y="no")  # type: ignore[call-overload]
    square.submit(client, "no")  # type: ignore[call-overload]
    square.submit(client)  # type: ignore[call-overload]
    square.submit("client", 3)  # type: ignore[call-overload]
    square.options(delay="10s").submit(client, x=3, exact="no")  # type: ignore[call-overload]
    fetch.submit(client, url=5)  # type: ignore[call-overload]

async def wrong_async(client: AsyncClient) -> None:
    await square.submit(client, "no")  # type: ignore[call-overload]
"""


@pytest.mark.long
def test_wrong_arguments_of_tasks_are_found_before_they_are_sent(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    checked = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", "--follow-imports=silent", "--ignore-missing-imports", "program.py"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    assert checked.returncode == 0, checked.stdout + checked.stderr
