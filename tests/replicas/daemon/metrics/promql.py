# SPDX-License-Identifier: Apache-2.0
"""A PromQL subset that evaluates a query over two scrapes of the same replicas, treated as five minutes apart."""

import math
import re
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any

import promql_parser as promql
from prometheus_client.parser import text_string_to_metric_families

SPAN_S = 300.0
Labels = frozenset[tuple[str, str]]
Vector = dict[Labels, float]
OPERATORS: dict[str, Callable[[float, float], Any]] = {
    "+": lambda a, b: a + b,
    "-": lambda a, b: a - b,
    "*": lambda a, b: a * b,
    "/": lambda a, b: a / b if b else math.nan,
    ">": lambda a, b: a > b,
    "<": lambda a, b: a < b,
    "and": lambda a, _: a,
    "==": lambda a, b: a == b,
}


def scrape(*urls: str) -> dict[str, Vector]:
    """What those replicas serve now, by the samples' names."""
    found: dict[str, Vector] = defaultdict(dict)
    for url in urls:
        with urllib.request.urlopen(f"{url}/metrics", timeout=60) as page:
            for family in text_string_to_metric_families(page.read().decode()):
                for sample in family.samples:
                    found[sample.name][frozenset({**sample.labels, "instance": url}.items())] = sample.value
    return found


def selectors(query: str) -> Iterator[tuple[str, set[str]]]:
    """Each metric that a query names, with the labels that it selects or groups by."""
    grouped: set[str] = set()
    found: list[promql.VectorSelector] = []

    def visit(node: Any) -> None:
        match node:
            case promql.VectorSelector():
                found.append(node)
            case promql.MatrixSelector():
                found.append(node.vector_selector)
            case promql.Call():
                for argument in node.args:
                    visit(argument)
            case promql.AggregateExpr():
                grouped.update(node.modifier.labels if node.modifier else ())
                visit(node.expr)
            case promql.BinaryExpr():
                visit(node.lhs)
                visit(node.rhs)
            case promql.ParenExpr():
                visit(node.expr)
            case promql.NumberLiteral():
                pass
            case _:
                raise AssertionError(node)

    visit(promql.parse(query))
    for selector in found:
        yield selector.name, {matcher.name for matcher in selector.matchers.matchers} | grouped


class Looks:
    """Evaluates PromQL over two scrapes. `ask` returns a query's series with their values, or one number."""

    def __init__(self, before: dict[str, Vector], after: dict[str, Vector]) -> None:
        self._before = before
        self._after = after

    def ask(self, query: str) -> Vector | float:
        return self._of(promql.parse(query))

    def _of(self, node: Any) -> Any:
        match node:
            case promql.NumberLiteral():
                return node.val
            case promql.ParenExpr():
                return self._of(node.expr)
            case promql.VectorSelector():
                return _selected(node, self._after)
            case promql.BinaryExpr():
                return _combined(str(node.op), self._of(node.lhs), self._of(node.rhs))
            case promql.AggregateExpr() if str(node.op) == "max":
                groups = defaultdict(list)
                for labels, value in self._of(node.expr).items():
                    groups[frozenset((name, text) for name, text in labels if name in node.modifier.labels)].append(
                        value
                    )
                return {labels: max(values) for labels, values in groups.items()}
            case promql.Call():
                return self._called(node.func.name, node.args)
        raise AssertionError(node)

    def _called(self, name: str, arguments: list[Any]) -> Any:
        match name:
            case "time":
                return time.time()
            case "rate" | "increase" | "delta":
                selector = arguments[0].vector_selector
                before, after = _selected(selector, self._before), _selected(selector, self._after)
                by = SPAN_S if name == "rate" else 1.0
                return {labels: (value - before[labels]) / by for labels, value in after.items() if labels in before}
            case "histogram_quantile":
                return _quantiles(arguments[0].val, self._of(arguments[1]))
        raise AssertionError(name)


def _selected(selector: promql.VectorSelector, samples: dict[str, Vector]) -> Vector:
    def fits(labels: dict[str, str]) -> bool:
        for matcher in selector.matchers.matchers:
            value = labels.get(matcher.name, "")
            is_equal = matcher.op in (promql.MatchOp.Equal, promql.MatchOp.NotEqual)
            found = value == matcher.value if is_equal else re.fullmatch(matcher.value, value) is not None
            if found != (matcher.op in (promql.MatchOp.Equal, promql.MatchOp.Re)):
                return False
        return True

    return {labels: value for labels, value in samples.get(selector.name, {}).items() if fits(dict(labels))}


def _combined(operator: str, left: Any, right: Any) -> Any:
    compute = OPERATORS[operator]
    if not isinstance(left, dict) and not isinstance(right, dict):
        return compute(left, right)
    both = left if isinstance(left, dict) else right
    found = {}
    for labels in both:
        one = left.get(labels) if isinstance(left, dict) else left
        other = right.get(labels) if isinstance(right, dict) else right
        if one is not None and other is not None:
            result = compute(one, other)
            if result is not False:  # a comparison keeps those for which it holds, with their values
                found[labels] = one if result is True else result
    return found


def _quantiles(part: float, buckets: Vector) -> Vector:
    """The upper bound of the quantile's bucket, without Prometheus' interpolation."""
    series: dict[Labels, list[tuple[float, float]]] = defaultdict(list)
    for labels, value in buckets.items():
        bound = next(float(value) for name, value in labels if name == "le")
        series[frozenset(pair for pair in labels if pair[0] != "le")].append((bound, value))
    found = {}
    for labels, counts in series.items():
        counts.sort()
        if total := counts[-1][1]:
            found[labels] = next(bound for bound, count in counts if count >= part * total)
    return found
