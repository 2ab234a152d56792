"""Collects metrics for prometheus_client."""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any

from ...client.types.histogram import Histogram

if TYPE_CHECKING:
    from prometheus_client.core import Metric

Labels = Mapping[str, str]


class Families:
    """The Prometheus metrics of one scrape, grouped by metric name. prometheus_client calls `collect`."""

    def __init__(self) -> None:
        self._families: dict[str, Any] = {}  # The metric families by name. Their class depends on the metric type.

    def collect(self) -> Iterator[Metric]:
        yield from self._families.values()

    def add(self, name: str, value: float | Histogram | None, help: str, labels: Labels) -> None:
        """Add one sample. A name that ends in _total is a counter. A `value` of None means unknown and is skipped."""
        from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily

        if value is None:
            return

        family = self._families.get(name)
        if family is None:
            family_class: Any = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
            family_class = HistogramMetricFamily if isinstance(value, Histogram) else family_class
            family = self._families[name] = family_class(f"penstock_{name}", help, labels=list(labels))

        label_values = list(labels.values())
        if isinstance(value, Histogram):
            family.add_metric(label_values, buckets=value.cumulative(), sum_value=value.sum)
        else:
            family.add_metric(label_values, float(value))
