"""The Grafana dashboard. `PANELS` defines its content, and `build_dashboard` builds the JSON that Grafana imports.

Each node reports its own metrics. Values that are the same on all nodes are combined with `max`, not summed.
"""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

QUANTILES: Final = (0.5, 0.95)
# The size of a panel and the width of a row, in grid units.
WIDTH = 6
HEIGHT = 8
ROW_WIDTH = 24
SOURCE: Final = {"type": "prometheus", "uid": "${source}"}


class Panel(NamedTuple):
    """A dashboard panel. `unit` is Grafana's name for the unit, and `lines` maps each legend to a PromQL expression."""

    title: str
    unit: str
    lines: dict[str, str]


def _rate(metric: str) -> str:
    """Return the PromQL expression for a counter's recent rate per second."""
    return f"rate({metric}[$__rate_interval])"


def _quantile(quantile: float, metric: str, group_by: str = "") -> str:
    """Return the PromQL expression for a quantile of a histogram, optionally grouped by the label `group_by`."""
    labels = f"{group_by}, le" if group_by else "le"
    return f"histogram_quantile({quantile}, max by ({labels}) ({_rate(f'{metric}_bucket')}))"


PANELS: Final = {  # The panels, keyed by the title of their row.
    "All queues": [
        Panel("Unfinished messages", "short", {"{{state}}": "max by (state) (penstock_messages)"}),
        Panel(
            "Per second",
            "ops",
            {
                "published": f"sum({_rate('penstock_appended_total')})",
                "{{outcome}}": f"max by (outcome) ({_rate('penstock_job_settled_total')})",
            },
        ),
        Panel("Dead letters", "short", {"dead letters": "max(penstock_dead_letters)"}),
        Panel("Age of the oldest message", "s", {"age": "max(penstock_oldest_seconds)"}),
    ],
    "Individual queues and topics: penstock metrics --queues": [
        Panel("Ready", "short", {"{{queue}}": 'max by (queue) (penstock_queue_messages{state="ready"})'}),
        Panel("Leased", "short", {"{{queue}}": 'max by (queue) (penstock_queue_messages{state="leased"})'}),
        Panel("Dead letters", "short", {"{{queue}}": "max by (queue) (penstock_queue_dead_letters)"}),
        Panel("Age of the oldest message", "s", {"{{queue}}": "max by (queue) (penstock_queue_oldest_seconds)"}),
        Panel(
            "Published per second", "ops", {"{{queue}}": f"max by (queue) ({_rate('penstock_queue_published_total')})"}
        ),
        Panel(
            "Done per second",
            "ops",
            {"{{queue}}": "max by (queue) (" + _rate('penstock_queue_settled_total{outcome="done"}') + ")"},
        ),
        Panel("Consumers", "short", {"{{queue}}": "max by (queue) (penstock_queue_consumers)"}),
        Panel(
            "Lag of consumer groups",
            "short",
            {"{{topic}} {{group}}": "max by (topic, group) (penstock_group_lag_messages)"},
        ),
    ],
    "How long jobs wait and run": [
        Panel(
            "Waited", "s", {f"p{share * 100:g}": _quantile(share, "penstock_job_wait_seconds") for share in QUANTILES}
        ),
        Panel("Ran", "s", {f"p{share * 100:g}": _quantile(share, "penstock_job_run_seconds") for share in QUANTILES}),
        Panel("Waited, p95", "s", {"{{queue}}": _quantile(0.95, "penstock_queue_wait_seconds", "queue")}),
        Panel("Ran, p95", "s", {"{{queue}}": _quantile(0.95, "penstock_queue_run_seconds", "queue")}),
    ],
    "Nodes": [
        Panel("Primary", "bool_yes_no", {"node {{node}}": "penstock_primary"}),
        Panel("Commits, p99", "s", {"node {{node}}": _quantile(0.99, "penstock_commit_seconds", "node")}),
        Panel("Replica lag", "bytes", {"node {{member}}": "max by (member) (penstock_member_lag_bytes)"}),
        Panel("Free storage", "bytes", {"node {{node}}": "penstock_storage_room_bytes"}),
    ],
    "Pools": [
        Panel("Ranks", "short", {"{{pool}} {{state}}": "sum by (pool, state) (penstock_pool_ranks)"}),
        Panel(
            "Average busy ranks",
            "short",
            {"{{pool}}": f"sum by (pool) ({_rate('penstock_pool_busy_seconds_total')})"},
        ),
        Panel(
            "Jobs per second",
            "ops",
            {"{{pool}} {{outcome}}": f"sum by (pool, outcome) ({_rate('penstock_pool_jobs_total')})"},
        ),
        Panel(
            "Worker restarts",
            "short",
            {"{{pool}}": "sum by (pool) (increase(penstock_pool_restarts_total[$__rate_interval]))"},
        ),
    ],
}


def build_dashboard() -> dict[str, Any]:
    """Return the dashboard in Grafana's import format.

    Controls above the panels select the data source and filter by any label, such as `queue`, or `job` to pick one of
    several brokers.
    """
    source = {"name": "source", "label": "Data source", "type": "datasource", "query": "prometheus"}
    filters = {"name": "filters", "label": "Filters", "type": "adhoc", "datasource": SOURCE}
    return {
        "title": "Penstock",
        "uid": "penstock",
        "schemaVersion": 39,
        "editable": True,
        "refresh": "30s",
        "time": {"from": "now-3h", "to": "now"},
        "templating": {"list": [source, filters]},
        "panels": [{"id": id, **panel} for id, panel in enumerate(_lay_out_panels(), 1)],
    }


def _lay_out_panels() -> Iterator[dict[str, Any]]:
    """Yield a heading for each group in PANELS, followed by its panels, each with its position in Grafana's grid."""
    y = 0
    for title, panels in PANELS.items():
        yield {"type": "row", "title": title, "gridPos": {"x": 0, "y": y, "w": ROW_WIDTH, "h": 1}}
        y += 1
        for index, panel in enumerate(panels):
            x = index * WIDTH % ROW_WIDTH
            row = index * WIDTH // ROW_WIDTH
            yield {
                "type": "timeseries",
                "title": panel.title,
                "datasource": SOURCE,
                "gridPos": {"x": x, "y": y + row * HEIGHT, "w": WIDTH, "h": HEIGHT},
                "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0}, "overrides": []},
                "targets": [
                    # Grafana names the queries of a panel A, B, C and so on.
                    {"refId": chr(ord("A") + number), "datasource": SOURCE, "expr": expression, "legendFormat": legend}
                    for number, (legend, expression) in enumerate(panel.lines.items())
                ],
            }
        row_count = -(-len(panels) * WIDTH // ROW_WIDTH)  # This division rounds up.
        y += row_count * HEIGHT
