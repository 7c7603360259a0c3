# SPDX-License-Identifier: Apache-2.0
"""Smoke tests of the speed benchmarks and their reports, each at a tiny size. Nothing here asserts a speed."""

import importlib
import json
import math
import re
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from benchmarks.__main__ import NAMES
from benchmarks.features import beside
from benchmarks.features.rows import TOPICS
from benchmarks.harness import cpu_placement, svg, targets
from benchmarks.harness.core import Figure, Plot, Section
from benchmarks.harness.cpu_placement import Placement
from benchmarks.load import throughput
from tests.cluster import ROOT
from tests.system.released.revisions import PREVIOUS

pytestmark = pytest.mark.skipif(not sys.platform.startswith("linux"), reason="the benchmarks are for Linux only")

in_git = pytest.mark.skipif(not (ROOT / ".git").exists(), reason="there are no revisions here")
TINY = ("--quick", "--seconds", "0.03")
RUN_S = 300
"""A generous timeout, since the machine may be busy."""


def bench(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "benchmarks", *TINY, *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=RUN_S, check=False)


@pytest.mark.deep
def test_speed_benchmarks_produce_figures_tables_and_plots(tmp_path: Path) -> None:
    """Every figure is a finite, non-negative number with a target, and each kind of object was measured."""
    found = tmp_path / "found.json"
    names = ("lock_pair", "throughput", "raw_commands", "startup_and_kill")
    result = bench(*names, "--json", str(found), "--svg", str(tmp_path / "plots"))
    assert result.returncode == 0, result.stdout + result.stderr
    sections = json.loads(found.read_text())
    for name in names:
        figures = sections[name]["figures"]
        assert figures, name
        assert all(figure["goal"] and figure["measured"] and figure["floor"] for figure in figures)
        assert all(math.isfinite(figure["value"]) and figure["value"] >= 0 for figure in figures)
        assert isinstance(figures[0]["kept"], bool)
    rows = sections["throughput"]["tables"][0]["rows"]
    assert [row[0] for row in rows] == list(throughput.CELLS)
    placements = {row[1] for row in sections["lock_pair"]["tables"][1]["rows"]}
    assert placements == {placement.value for placement in cpu_placement.possible()}
    assert [row[1] for row in sections["raw_commands"]["tables"][0]["rows"]] == [1, 16, 64]
    assert "Speed targets" in result.stdout
    drawn = sorted(path.name for path in (tmp_path / "plots").iterdir())
    assert drawn == ["performance-pair.svg", "performance-rates.svg"]
    for path in (tmp_path / "plots").iterdir():
        ET.parse(path)


def rows_beside(folder: Path, *arguments: str) -> dict[str, list[str]]:
    """Run the comparison of the features, and return its cells by the row's title."""
    result = bench("beside", *arguments, "--json", str(folder / "found.json"))
    assert result.returncode == 0, result.stdout + result.stderr
    (table,) = json.loads((folder / "found.json").read_text())["beside"]["tables"]
    assert all(f"| {' | '.join(row)} |" in result.stdout for row in table["rows"])
    return {title: cells for title, *cells in table["rows"]}


@pytest.mark.deep
@pytest.mark.parametrize("topic", TOPICS)
def test_every_feature_is_measured_on_both_sides(tmp_path: Path, topic: str) -> None:
    rows = rows_beside(tmp_path, "--rows", f"^{topic}:", "--seconds", "0.002")
    assert list(rows) == [row.title for row in beside.chosen_rows("") if row.topic == topic] != []
    assert all(float(ratio.replace(",", "")) > 0 for *_, ratio in rows.values())


def test_chosen_feature_is_measured_on_a_slow_disk(tmp_path: Path) -> None:
    ((_, _, our_time, _),) = rows_beside(tmp_path, "--rows", "^data: a write$", "--slow-disk", "20").values()
    number, unit = our_time.split()
    assert float(number) * {"ms": 1, "s": 1000}[unit] >= 20  # load can only raise it


@pytest.mark.parametrize(("seconds", "text"), [(6.2e-8, "62 ns"), (9.99e-7, "1.0 us"), (0.0123, "12 ms"), (2, "2.0 s")])
def test_duration_has_two_digits_and_a_unit(seconds: float, text: str) -> None:
    assert beside.duration(seconds) == text


@in_git
def test_released_version_is_benchmarked_as_baseline() -> None:
    """The release supplies its own replicas, clients and commands, whatever has moved since."""
    result = bench("--base", PREVIOUS, "pair", "hand-offs-8")
    if f"{PREVIOUS}: fatal" in result.stderr:
        pytest.skip(f"a shallow clone: {result.stderr.strip()}")
    assert result.returncode == 0, result.stdout + result.stderr
    assert "| pair | p50 us |" in result.stdout
    ratios = re.findall(r"\| (\d+\.\d\d) \| \d+\.\d\d \| \d+\.\d\d \|$", result.stdout, re.MULTILINE)
    assert len(ratios) >= 10


@in_git
def test_unknown_base_revision_fails_without_traceback() -> None:
    result = bench("--base", "no-such-revision")
    assert result.returncode == 1
    assert "no-such-revision" in result.stderr
    assert "Traceback" not in result.stderr


def goal(value: float, **bounds: float) -> Figure:
    section = Section("")
    section.goal("a thing", value, "x", measured="1 ms", floor="RTT 50 us", **bounds)
    return section.figures[0]


@pytest.mark.parametrize(
    ("figure", "status"),
    [
        (goal(2.4, at_most=2.5), "met"),
        (goal(2.6, at_most=2.5), "**missed**"),
        (goal(0.8, at_least=0.7), "met"),
        (goal(0.6, at_least=0.7), "**missed**"),
        (goal(math.nan, at_least=0.7), "not measured"),
    ],
)
def test_targets_table_reports_missed_targets(figure: Figure, status: str) -> None:
    """A row also has the measurement, its baseline, the ratio and the requirement."""
    row = targets.table([figure]).rows[0]
    assert row[-1] == status
    assert row[:3] == ["a thing", "1 ms", "RTT 50 us"]
    assert row[4] == figure.demand


def test_targets_against_peers_use_peer_results() -> None:
    """Lower times and higher rates are better. A target without a measurement is neither met nor missed."""
    ours = {"W1": {"p50_us": 500.0}, "W2 16": {"ops_per_s": 9000.0}}
    systems = {
        "dthreading": {"cells": ours},
        "etcd": {"cells": {"W1": {"p50_us": 1500.0}}},
        "redis-always": {"cells": {"W2 16": {"ops_per_s": 6000.0}}},
    }
    statuses = {row[0]: row[-1] for row in targets.table(targets.against_peers({"systems": systems})).rows}
    assert statuses["durable pair p50, against etcd"] == "**missed**"
    assert statuses["pairs/s, 16 clients, against Redis with fsync"] == "met"
    assert statuses["queue 4x4, against PySyncObj"] == "not measured"


@pytest.mark.parametrize("name", NAMES)
def test_every_benchmark_starts(name: str) -> None:
    """Most benchmarks are too slow to run as tests, but the code that they import can change."""
    assert callable(importlib.import_module(f"benchmarks.{NAMES[name]}").run)


@pytest.mark.parametrize("lines", [False, True])
def test_plot_is_well_formed_and_labelled(lines: bool) -> None:
    """It has the title, the unit, the axis labels, a legend, and colours for a dark page."""
    plot = Plot("x", "Pairs & <more>", "us", ["one", "two"], {"floor": [10.0, 1000.0], "pair": [25.0, 1.5]}, lines)
    text = svg.draw(plot)
    root = ET.fromstring(text)
    words = {element.text for element in root.iter("{http://www.w3.org/2000/svg}text")}
    assert {"Pairs & <more>", "us", "one", "two", "floor", "pair", "1 000"} <= words
    assert "prefers-color-scheme:dark" in text
    for element in root.iter():
        for name in ("y", "cy", "y1"):
            assert 0 <= float(element.get(name, 0)) <= svg.HEIGHT


def test_cpu_placements_separate_leader_from_others() -> None:
    """SAME uses one CPU for everything, DIFF uses two disjoint ones, and FREE uses all."""
    assert cpu_placement.leader_cpus(Placement.SAME) == cpu_placement.other_cpus(Placement.SAME)
    assert cpu_placement.other_cpus(Placement.FREE) == cpu_placement.ALL
    if Placement.DIFF in cpu_placement.possible():
        assert not cpu_placement.leader_cpus(Placement.DIFF) & cpu_placement.other_cpus(Placement.DIFF)
