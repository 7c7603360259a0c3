# SPDX-License-Identifier: Apache-2.0
"""Formats the metrics for Prometheus with `prometheus_client`, which also adds the standard metrics of a process.

That package is optional, so `endpoints.py` imports this module only when it needs it.
"""

import itertools
from collections.abc import Iterable, Iterator, Mapping

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from replicas.daemon.metrics.readings import METRICS, PREFIX, Figure, Figures, Metric, MetricType
from replicas.daemon.process.clocks import BOUNDS_S, Durations

Family = GaugeMetricFamily | CounterMetricFamily | HistogramMetricFamily


class Exposition(Collector):
    """Encodes the values of the metrics in the format that a scraper asks for."""

    def __init__(self) -> None:
        self._figures: Figures = {}
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)  # registers itself

    def write(self, figures: Figures, accepted: str) -> tuple[bytes, str]:
        """Returns the response's body and content type. `accepted` is the request's Accept header."""
        self._figures = figures  # for `collect`, which the encoder calls without arguments
        encode, content_type = choose_encoder(accepted)
        return encode(self._registry), content_type

    def collect(self) -> Iterator[Family]:
        """Yields the metrics that have figures. The registry calls this during `write`."""
        assert self._figures.keys() <= {metric.name for metric in METRICS}
        for metric in METRICS:
            if metric.name in self._figures:
                figure = self._figures[metric.name]
                if not isinstance(figure, Mapping):  # a metric without labels
                    figure = {(): figure}
                yield _family(metric, figure)

    def describe(self) -> Iterable[Family]:
        """Empty, so that the registry does not call `collect` on registration."""
        return ()


def _family(metric: Metric, samples: Mapping[tuple[str, ...], Figure]) -> Family:
    """Converts a metric's samples, which are keyed by the values of their labels."""
    name = PREFIX + metric.name
    if metric.kind is MetricType.HISTOGRAM:
        histogram = HistogramMetricFamily(name, metric.help, labels=metric.labels)
        for labels, durations in samples.items():
            assert isinstance(durations, Durations)
            cumulative = itertools.accumulate(durations.counts)
            bounds = [*map(str, BOUNDS_S), "+Inf"]
            histogram.add_metric(labels, list(zip(bounds, cumulative, strict=True)), durations.sum_s)
        return histogram
    family_class = CounterMetricFamily if metric.kind is MetricType.COUNTER else GaugeMetricFamily
    family = family_class(name, metric.help, labels=metric.labels)
    for labels, value in samples.items():
        assert not isinstance(value, Durations)
        family.add_metric(labels, value)
    return family
