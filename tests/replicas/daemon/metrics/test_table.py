# SPDX-License-Identifier: Apache-2.0
"""The metrics documentation, the dashboard and the alerts match the metrics that are served."""

import json
import re

import yaml

from dthreading.wire.admin import problems
from replicas.daemon.metrics.readings import METRICS, PREFIX, MetricType
from tests.cluster import ROOT
from tests.project.pages import code, rows
from tests.replicas.daemon.metrics.promql import selectors

ENDS = {MetricType.GAUGE: ("",), MetricType.COUNTER: ("_total",), MetricType.HISTOGRAM: ("_bucket", "_sum", "_count")}
SERVED = {PREFIX + metric.name + end: set(metric.labels) for metric in METRICS for end in ENDS[metric.kind]}
OF_ANY_PROCESS = {"process_cpu_seconds_total": set[str](), "up": set[str]()}
SCRAPED = {"instance", "job"}
"""What Prometheus adds to each series."""


def test_metrics_document_lists_every_metric() -> None:
    meant = []
    for metric in METRICS:
        name = metric.name + ("_total" if metric.kind is MetricType.COUNTER else "")
        labels = "{" + ",".join(metric.labels) + "}" if metric.labels else ""
        meant.append([code(name + labels), metric.kind.value, metric.help])
    assert rows("metrics.md", "What is served") == meant


def test_every_problem_kind_has_alert_and_documentation() -> None:
    (group,) = yaml.safe_load((ROOT / "deploy" / "alerts.yaml").read_text())["groups"]
    queries = " ".join(rule["expr"] for rule in group["rules"])
    assert set(re.findall(r'kind="(\w+)"', queries)) == set(problems.ProblemKind)
    assert [row[0] for row in rows("troubleshooting.md", "Problems that a replica reports")] == [
        code(kind) for kind in problems.ProblemKind
    ]


def test_dashboard_and_alerts_query_only_served_metrics() -> None:
    """Both the names and the labels are checked."""
    board = json.loads((ROOT / "deploy" / "dashboard.json").read_text())
    queries = [target["expr"] for panel in board["panels"] for target in panel["targets"]]
    groups = yaml.safe_load((ROOT / "deploy" / "alerts.yaml").read_text())["groups"]
    queries += [rule["expr"] for group in groups for rule in group["rules"]]
    assert len(queries) > 40
    for query in queries:
        for name, labels in selectors(re.sub(r"\$__\w+", "5m", query)):
            known = (SERVED | OF_ANY_PROCESS)[name] | SCRAPED | ({"le"} if name.endswith("_bucket") else set())
            assert labels <= known, query
    for panel in board["panels"]:
        for target in panel["targets"]:
            named = set(re.findall(r"\{\{(\w+)\}\}", target["legendFormat"]))
            (name, _), *_ = selectors(re.sub(r"\$__\w+", "5m", target["expr"]))
            assert named <= (SERVED | OF_ANY_PROCESS)[name] | SCRAPED, target
