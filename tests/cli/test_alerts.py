"""The alert rules and the dashboard of `penstock metrics` use metrics that exist, and each alert fires and clears."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import promql_parser
import pytest
import yaml
from kit.waiting import wait_until

from penstock.cli.metrics.dashboard import build_dashboard
from penstock.cli.metrics.metrics import ALERTS

from .conftest import Here, Shell

pytestmark = pytest.mark.slow

RULES = {rule["alert"]: rule["expr"] for rule in yaml.safe_load(ALERTS.read_text())["groups"][0]["rules"]}
PANELS = {
    f"{panel['title']}: {target['legendFormat']}": target["expr"]
    for panel in build_dashboard()["panels"]
    for target in panel.get("targets", [])
}
PROMTOOL = shutil.which("promtool")
needs_promtool = pytest.mark.skipif(PROMTOOL is None, reason="promtool is not installed")


def selectors(expression: str) -> Iterator[promql_parser.VectorSelector]:
    found: list[Any] = []
    promql_parser.walk(promql_parser.parse(expression.replace("$__rate_interval", "5m")), found.append)
    for part in found:
        part = part.vector_selector if isinstance(part, promql_parser.MatrixSelector) else part
        if isinstance(part, promql_parser.VectorSelector):
            yield part


@pytest.mark.long
def test_every_metric_that_a_rule_or_a_panel_uses_comes_from_a_daemon_with_a_pool(shell: Shell, tmp_path: Path) -> None:
    shell.ok("queue", "create", "gone")
    shell.ok("schedule", "add", "stops", "--queue", "gone", "--every", "1h", "x")
    shell.ok("queue", "delete", "gone", "--yes")
    shell.ok("queue", "create", "small", "--max-messages", "9")
    shell.ok("topic", "create", "log")
    shell.ok("group", "create", "log", "desk")
    shell.ok("pool", "start", "--ranks", "1", "--no-mpi", "--detach", "--state-dir", str(tmp_path))
    try:
        wait_until(lambda: "penstock_pool_ranks" in shell.ok("metrics"), "the report of the pool")
        samples = shell.json("metrics", "--queues", "*")
    finally:
        shell.ok("pool", "stop", "forecast", "--state-dir", str(tmp_path))
    there = {(sample["name"], label) for sample in samples for label in [None, *sample["labels"].items()]}
    for title, expression in (RULES | PANELS).items():
        for selector in selectors(expression):
            assert selector.name == "up" or (selector.name, None) in there, title  # Prometheus itself writes `up`.
            for matcher in selector.matchers.matchers:
                assert (selector.name, (matcher.name, matcher.value)) in there, title


NORMAL, BROKEN = 20, 60  # samples before and during the trouble; as many as during it come afterwards
STEP_S = 30
QUEUE = '{queue="q"}'
READY = 'penstock_queue_messages{queue="q",state="ready"}'
# By alert: the value of each series when all is well, and when it is not; of a counter: by how much it rises.
TROUBLE: dict[str, dict[str, tuple[float, float]]] = {
    "PenstockNoPrimary": {
        'penstock_primary_known{node="1"}': (1, 0), 'penstock_voter{node="1"}': (1, 1), "penstock_up": (1, 1),
        'penstock_primary_known{node="9"}': (1, 1), 'penstock_voter{node="9"}': (0, 0),  # it was removed
    },
    "PenstockDown": {"penstock_up": (1, 0)},
    "PenstockNodeDisconnected": {'penstock_member_connected{member="2"}': (1, 0), "penstock_primary": (1, 1)},
    "PenstockNodeBehind": {'penstock_member_lag_bytes{member="2"}': (1e3, 1e8)},
    "PenstockLittleRoom": {"penstock_storage_room_bytes": (50e9, 5e9), "penstock_storage_used_bytes": (10e9, 55e9)},
    "PenstockSlowCommits": {
        'penstock_commit_seconds_bucket{le="0.25"}': (1000, 985),
        'penstock_commit_seconds_bucket{le="1"}': (1000, 1000),
        'penstock_commit_seconds_bucket{le="+Inf"}': (1000, 1000),
    },
    "PenstockQueueStuck": {
        f"penstock_queue_oldest_seconds{QUEUE}": (2000, 2000),
        READY: (5, 5),
        'penstock_queue_settled_total{queue="q",outcome="done"}': (1, 0),
        'penstock_queue_settled_total{queue="q",outcome="dead"}': (0, 0),
        f"penstock_queue_paused{QUEUE}": (0, 0),
    },
    "PenstockNoConsumer": {
        READY: (5, 5), f"penstock_queue_consumers{QUEUE}": (1, 0), f"penstock_queue_paused{QUEUE}": (0, 0),
    },
    "PenstockQueuePaused": {READY: (5, 5), f"penstock_queue_paused{QUEUE}": (0, 1)},
    "PenstockQueueFull": {f"penstock_queue_full_ratio{QUEUE}": (0.5, 1)},
    "PenstockDeadJobs": {'penstock_job_settled_total{outcome="dead"}': (0, 1)},
    "PenstockDeadLetters": {"penstock_dead_letters": (0, 3)},
    "PenstockOldMessages": {"penstock_oldest_seconds": (60, 4000), 'penstock_messages{state="ready"}': (5, 5)},
    "PenstockQueuesOmitted": {"penstock_queues_omitted": (0, 100)},
    "PenstockPoolRestarts": {'penstock_pool_restarts_total{pool="forecast",host="a",pid="7"}': (0, 1)},
    "PenstockNoticesFailing": {"penstock_notices_failing": (0, 1)},
    "PenstockScheduleStopped": {'penstock_schedule_stopped{schedule="report"}': (0, 1)},
    "PenstockClock": {"penstock_clock_ahead_seconds": (0.01, -3)},
    "PenstockBug": {"penstock_internal_errors_total": (0, 1), "penstock_failed_entry": (0, 0)},
}  # fmt: skip
# What looks like trouble, and is none.
QUIET: dict[str, dict[str, tuple[float, float]]] = {
    # The primary was replaced by a node that is no target yet.
    "PenstockNoPrimary": {
        'penstock_primary_known{node="2"}': (1, 1), 'penstock_voter{node="2"}': (1, 1), "penstock_up": (1, 0),
    },
    "PenstockQueueStuck": TROUBLE["PenstockQueueStuck"] | {f"penstock_queue_paused{QUEUE}": (1, 1)},
    "PenstockNoConsumer": TROUBLE["PenstockNoConsumer"] | {f"penstock_queue_paused{QUEUE}": (1, 1)},
    "PenstockOldMessages": TROUBLE["PenstockOldMessages"] | {'penstock_messages{state="ready"}': (0, 0)},
}  # fmt: skip


def series(name: str, well: float, ill: float) -> dict[str, str]:
    """As promtool wants them: `1+2x3` is 1 3 5 7."""
    metric, _, labels = name.rstrip("}").partition("{")
    is_counter = metric.endswith(("_total", "_bucket"))
    steps, values, at = (well, ill, well), [], 0.0
    for step, count in zip(steps, (NORMAL, BROKEN, BROKEN), strict=True):
        first, rise = (at, step) if is_counter else (step, 0)
        values.append(f"{first}+{rise}x{count - 1}")
        at += rise * count
    return {"series": f'{metric}{{job="p",instance="a",{labels}}}', "values": " ".join(values)}


def check(alert: str, trouble: dict[str, tuple[float, float]], expected: tuple[int, int, int]) -> dict[str, Any]:
    """How many alerts fire at the end of each of the three times."""
    ends = (NORMAL - 1, NORMAL + BROKEN - 1, NORMAL + 2 * BROKEN - 1)
    firing = f'count(ALERTS{{alertname="{alert}",alertstate="firing"}}) or vector(0)'
    return {
        "name": alert,
        "interval": f"{STEP_S}s",
        "input_series": [series(name, *values) for name, values in trouble.items()],
        "promql_expr_test": [
            {"expr": firing, "eval_time": f"{end * STEP_S}s", "exp_samples": [{"labels": "{}", "value": count}]}
            for end, count in zip(ends, expected, strict=True)
        ],
    }


@pytest.mark.long
@needs_promtool
def test_each_alert_fires_and_clears(tmp_path: Path) -> None:
    assert TROUBLE.keys() == RULES.keys()
    tests = [check(alert, trouble, (0, 1, 0)) for alert, trouble in TROUBLE.items()]
    tests += [check(alert, quiet, (0, 0, 0)) for alert, quiet in QUIET.items()]
    for alert in "PenstockDown", "PenstockNoPrimary":
        # The machine dies with its exporter, beside a dead target that has nothing to do with Penstock.
        test = check(alert, {"up": (1, 0)}, (0, 1, 0))
        gap = f"1+0x{NORMAL - 1} stale _x{BROKEN - 1} 1+0x{BROKEN - 1}"
        test["input_series"] += [
            series(name, 1, 1) | {"values": gap} for name in ("penstock_up", "penstock_primary_known")
        ]
        test["input_series"].append({"series": 'up{job="node",instance="b"}', "values": "0+0x200"})
        tests.append(test)
    file = tmp_path / "tests.json"  # JSON is YAML, too
    file.write_text(json.dumps({"rule_files": [str(ALERTS)], "evaluation_interval": f"{STEP_S}s", "tests": tests}))
    for words in (["check", "rules", ALERTS], ["test", "rules", file]):
        done = subprocess.run([str(PROMTOOL), *words], capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, done.stdout + done.stderr


def test_both_files_are_printed_and_nothing_else(here: Here) -> None:
    assert here.ok("metrics", "--alerts") == ALERTS.read_text()
    assert json.loads(here.ok("metrics", "--dashboard")) == build_dashboard()
    assert here("metrics", "--dashboard", "--queues", "*").returncode == 2
