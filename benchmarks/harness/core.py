# SPDX-License-Identifier: Apache-2.0
"""Shared by all benchmarks: options, groups of real replicas, results with their targets, and tables."""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from benchmarks.harness import procfs
from tests.cluster import Cluster, Node

__all__ = [
    "Cluster",
    "Figure",
    "Options",
    "Pair",
    "Plot",
    "Section",
    "Side",
    "Table",
    "alternate",
    "followers",
    "group",
    "percentile",
    "pid_of",
    "replicas_cpu_s",
]


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The size and duration of a benchmark run."""

    quick: bool
    commands: int
    """The number of commands in `bounded_growth`."""
    minutes: float | None = None
    """The duration of `soak` and `cpu_contention`; None for the default of each."""
    seconds: float | None = None
    """The duration of one measurement in `lock_pair`, `throughput`, `beside` and --base; None for the default."""
    slow_disk_ms: float = 0
    """The delay of each sync in `beside`."""
    rows: str = ""
    """A regular expression for the titles of the rows that `beside` measures."""

    def span_s(self, usual: float, quick: float) -> float:
        """Return the duration of one measurement."""
        return self.seconds or (quick if self.quick else usual)

    def pick(self, usual: int, quick: int) -> int:
        return quick if self.quick else usual


@dataclass(slots=True)
class Figure:
    """A measured value, with its target in `at_most` or `at_least` if it has one."""

    what: str
    value: float
    unit: str
    at_most: float | None = None
    note: str = ""
    at_least: float | None = None
    goal: bool = False
    """Whether this is a speed target. Those are listed in the final table, and fail the run only with `--strict`."""
    measured: str = ""
    """For a speed target: the absolute measurement, when `value` is a ratio to a baseline."""
    floor: str = ""
    """For a speed target: a description of the baseline."""

    @property
    def kept(self) -> bool | None:
        if self.at_most is None and self.at_least is None:
            return None
        return (self.at_most is None or self.value <= self.at_most) and (
            self.at_least is None or self.value >= self.at_least
        )

    @property
    def demand(self) -> str:
        """The target in words, or "" if there is none."""
        most = "" if self.at_most is None else f"at most {self.at_most:.4g}"
        least = "" if self.at_least is None else f"at least {self.at_least:.4g}"
        return " and ".join(filter(None, (least, most)))


@dataclass(slots=True)
class Table:
    """A table of results."""

    heads: list[str]
    rows: list[list[Any]]
    title: str = ""

    def markdown(self) -> str:
        lines = [f"**{self.title}**\n"] if self.title else []
        lines += ["| " + " | ".join(self.heads) + " |", "|" + "---|" * len(self.heads)]
        lines += ["| " + " | ".join(_text(cell) for cell in row) + " |" for row in self.rows]
        return "\n".join(lines)


@dataclass(frozen=True, slots=True)
class Plot:
    """A chart for `svg.py` to draw: grouped bars, or lines over `across`."""

    name: str
    """The file name, without `.svg`."""
    title: str
    unit: str
    across: list[str]
    """The labels on the horizontal axis."""
    series: dict[str, list[float]]
    """For each series, one value per label."""
    lines: bool = False


@dataclass(slots=True)
class Section:
    """The results of one benchmark."""

    title: str
    figures: list[Figure] = field(default_factory=list)
    tables: list[Table] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    plots: list[Plot] = field(default_factory=list)
    seconds: float = 0.0

    def add(self, what: str, value: float, unit: str, at_most: float | None = None, note: str = "") -> None:
        self.figures.append(Figure(what, value, unit, at_most, note))

    def goal(
        self,
        what: str,
        value: float,
        unit: str,
        *,
        measured: str,
        floor: str,
        at_most: float | None = None,
        at_least: float | None = None,
    ) -> None:
        """Add a speed target, with the baseline that it is relative to."""
        note = f"{measured}; {floor}"
        self.figures.append(Figure(what, value, unit, at_most, note, at_least, True, measured, floor))

    def markdown(self) -> str:
        parts = [f"## {self.title}", *self.notes]
        if self.figures:
            rows = [[f.what, f"{_text(f.value)} {f.unit}".strip(), _demand(f), f.note] for f in self.figures]
            parts.append(Table(["measurement", "value", "target", "note"], rows).markdown())
        parts += [table.markdown() for table in self.tables]
        return "\n\n".join(parts)

    def as_json(self) -> dict[str, Any]:
        return {**asdict(self), "figures": [{**asdict(figure), "kept": figure.kept} for figure in self.figures]}


def _demand(figure: Figure) -> str:
    return f"{figure.demand}: {'met' if figure.kept else '**missed**'}" if figure.demand else ""


def _text(value: object) -> str:
    if isinstance(value, float):
        return f"{value:.0f}" if abs(value) >= 100 else f"{value:.3g}"
    return f"{value:,}".replace(",", " ") if type(value) is int else str(value)


# --- groups


@contextlib.contextmanager
def group(*, memory: bool) -> Iterator[Cluster]:
    """Run three replica processes on loopback, and yield them once they have a leader."""
    with Cluster(3, memory=memory) as cluster:
        cluster.leader()
        yield cluster


def pid_of(node: Node) -> int:
    assert node.process is not None
    return node.process.pid


def followers(cluster: Cluster, leader: Node) -> list[Node]:
    return [node for node in cluster.nodes if node is not leader and node.running]


def replicas_cpu_s(cluster: Cluster) -> float:
    """Return the CPU time of all replicas so far."""
    return sum(procfs.cpu_s(pid_of(node)) for node in cluster.nodes)


# --- comparisons


@dataclass(frozen=True, slots=True)
class Side:
    """One side of a comparison: its cluster, and a function that runs a round and returns its seconds."""

    cluster: Cluster
    round: Callable[[], float]


@dataclass(frozen=True, slots=True)
class Pair:
    """The result of a comparison. The ratios are the second side divided by the first."""

    seconds: tuple[float, float]
    """The duration of one round on each side."""
    cpu_s: tuple[float, float]
    """The CPU time of all replicas for one round on each side."""

    @property
    def time_ratio(self) -> float:
        return self.seconds[1] / self.seconds[0]

    @property
    def cpu_ratio(self) -> float:
        return self.cpu_s[1] / self.cpu_s[0]


def alternate(few: Side, many: Side, rounds: int) -> Pair:
    """Run rounds of both sides in the order ABBA..., so that changes in machine load affect them equally.

    The lower quartile of each side counts, because other load only ever makes a round slower.
    """
    sides = (few, many)
    seconds: tuple[list[float], list[float]] = ([], [])
    cpu: tuple[list[float], list[float]] = ([], [])
    for side in sides:
        side.round()
    for number in range(rounds):
        for index in (0, 1) if number % 2 else (1, 0):
            before = replicas_cpu_s(sides[index].cluster)
            seconds[index].append(sides[index].round())
            cpu[index].append(replicas_cpu_s(sides[index].cluster) - before)
    few_s, many_s = (percentile(values, 0.25) for values in seconds)
    few_cpu_s, many_cpu_s = (percentile(values, 0.25) for values in cpu)
    return Pair((few_s, many_s), (few_cpu_s, many_cpu_s))


def percentile(values: Iterable[float], part: float) -> float:
    ordered: Sequence[float] = sorted(values)
    return ordered[min(len(ordered) - 1, int(len(ordered) * part))]
