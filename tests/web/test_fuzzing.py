"""Random requests to the HTTP API: `make drill-http` sends more of them.

schemathesis tries out what /openapi.json describes: it finds no server error, and no answer that the document does not
allow. And strangers show keys that are nearly right, while somebody else works.
"""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from statistics import median

import httpx2
import pytest

import penstock
from penstock.protocol.users.addresses import Token
from penstock.web.settings import Settings

from . import near_keys
from .conftest import KEY, Lab, serving

pytestmark = pytest.mark.slow

CONFIG = Path(__file__).with_name("schemathesis.toml")
REFUSALS = {400, 401, 403, 405, 413, 429}
STRANGERS = 4  # at a time, each from a host of his own
EXAMPLES = int(os.environ.get("PENSTOCK_EXAMPLES", "0"))  # random requests for each operation


@pytest.fixture
def things(client: penstock.Client) -> None:
    """What schemathesis.toml names."""
    client.create_queue("a-queue")
    client.create_topic("a-topic")
    client.create_table("a-table").put("key", 1)
    client.schedules.add("a-schedule", "a-queue", every="1h")
    client.submit_many("a-queue", range(5))


@pytest.mark.long
@pytest.mark.usefixtures("things")
def test_the_api_keeps_to_its_description(url: str, tmp_path: Path) -> None:
    phases = ["coverage,fuzzing", "--max-examples", str(EXAMPLES)] if EXAMPLES else ["coverage"]
    command = [
        Path(sys.executable).with_name("schemathesis"), "--config-file", CONFIG, "run", f"{url}/../openapi.json",
        "--header", f"Authorization: Bearer {KEY}", "--phases", *phases,
    ]  # fmt: skip
    done = subprocess.run(command, cwd=tmp_path, capture_output=not EXAMPLES, text=True)
    assert done.returncode == 0, f"{done.stdout}{done.stderr}"


@pytest.mark.long
def test_keys_that_are_nearly_right_open_nothing_and_delay_nobody_else(lab: Lab) -> None:
    ended = [lab.admin.users.add_token(name, user="ana") for name in ("revoked", "revoked-too")]
    for name in ("revoked", "revoked-too"):
        lab.admin.users.revoke_token(name, user="ana")
    right = [lab.admin.users.add_token(f"right-{number}", user="ana") for number in range(10)]
    sample = near_keys.Sample(Token.parse(right[0]), tuple(ended))
    answers: list[tuple[int, str]] = []

    with (
        serving(Settings((), lab.address, behind_proxy=True)) as url,
        httpx2.Client(base_url=url, timeout=60) as web,
        ThreadPoolExecutor(STRANGERS) as pool,
    ):

        def guess(stranger: int) -> None:
            random = Random(stranger)
            for _ in range(max(20, 5 * EXAMPLES)):
                secret = near_keys.near(random, sample)
                answers.append((near_keys.send(web, random, secret, f"198.51.100.{stranger}").status_code, secret))

        def seconds_for(token: str) -> float:
            """How long somebody waits who may come in."""
            began_s = time.monotonic()
            answer = web.get(
                "/v1/whoami", headers={"Authorization": f"Bearer {token}", "X-Forwarded-For": "203.0.113.5"}
            )
            assert (answer.status_code, answer.json()["user"]) == (200, "ana")
            return time.monotonic() - began_s

        seconds_for(right[0])
        quiet_s = median(seconds_for(right[0]) for _ in range(20))
        guesses = [pool.submit(guess, number) for number in range(STRANGERS)]
        first_s, others_s, fresh = [], [], iter(right[1:])
        while not all(each.done() for each in guesses):
            others_s.append(seconds_for(right[0]))
            if len(others_s) % 10 == 1 and (token := next(fresh, None)):
                first_s.append(seconds_for(token))
            time.sleep(0.02)  # he also does something else
        for each in guesses:
            each.result()
    assert {status for status, _ in answers} <= REFUSALS, [each for each in answers if each[0] not in REFUSALS][:5]
    assert median(others_s) < 0.1 + 10 * quiet_s
    assert median(first_s) < 2 + 10 * quiet_s  # with a token that the process has not seen before
