# SPDX-License-Identifier: Apache-2.0
"""Formatting figures for Prometheus."""

from replicas.daemon.metrics.exposition import Exposition
from replicas.daemon.metrics.readings import Figures
from replicas.daemon.process.clocks import Durations


def samples(figures: Figures, exposition: Exposition | None = None) -> list[str]:
    page, _ = (exposition or Exposition()).write(figures, "")
    return [line for line in page.decode().splitlines() if line.startswith("dthreading_")]


def test_gauges_counters_and_labels_are_formatted() -> None:
    figures: Figures = {"leads": True, "entries": 12, "objects": {("Lock",): 2, ('a "b"',): 1}}
    assert samples(figures) == [
        "dthreading_leads 1.0",
        "dthreading_entries_total 12.0",
        'dthreading_objects{kind="Lock"} 2.0',
        r'dthreading_objects{kind="a \"b\""} 1.0',
    ]


def test_histogram_buckets_are_cumulative() -> None:
    durations = Durations()
    for took_s in (0.25, 0.5, 64.0):
        durations.add(took_s)
    assert {
        'dthreading_sync_seconds_bucket{le="0.1"} 0.0',
        'dthreading_sync_seconds_bucket{le="0.25"} 1.0',
        'dthreading_sync_seconds_bucket{le="10.0"} 2.0',
        'dthreading_sync_seconds_bucket{le="+Inf"} 3.0',
        "dthreading_sync_seconds_count 3.0",
        "dthreading_sync_seconds_sum 64.75",
    } <= set(samples({"sync_seconds": durations}))


def test_figures_of_earlier_write_are_not_repeated() -> None:
    exposition = Exposition()
    samples({"sessions_in_jeopardy": 1}, exposition)
    assert samples({"sessions": 3}, exposition) == ["dthreading_sessions 3.0"]


def test_accept_header_selects_format() -> None:
    assert Exposition().write({}, "")[1].startswith("text/plain")
    page, content_type = Exposition().write({}, "application/openmetrics-text; version=1.0.0")
    assert content_type.startswith("application/openmetrics-text")
    assert page.endswith(b"# EOF\n")
