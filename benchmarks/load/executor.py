# SPDX-License-Identifier: Apache-2.0
"""The executor beside `ProcessPoolExecutor` and Dask, with no batching by the caller."""

from __future__ import annotations

import contextlib
import importlib.util
import statistics
from collections.abc import Mapping
from typing import NamedTuple

from benchmarks.harness import submitter
from benchmarks.harness.core import Options, Section, Table, group
from benchmarks.harness.submitter import DASK, NAMED, STANDARD, UNNAMED, Measure

MAP_WORKERS = 4
PARTIAL_CALLS = 1000


class MapTurn(NamedTuple):
    short_ms: float
    partial_ms: float


class Turn(NamedTuple):
    rate: float
    single_ms: float
    efficiency: float


def run(options: Options) -> Section:
    kinds = [NAMED, UNNAMED, STANDARD]
    if importlib.util.find_spec("distributed"):
        kinds.append(DASK)
    turns: dict[str, list[Turn]] = {kind: [] for kind in kinds}
    with group(memory=False) as cluster, contextlib.ExitStack() as stack:
        environment = cluster.client_environment()
        stack.enter_context(submitter.worker_commands(submitter.WORKERS, environment))
        for _ in range(options.pick(5, 1)):
            for kind in kinds:
                # Each pool runs only during its turn, since an idle Dask takes CPU time from the others.
                with submitter.started(kind, environment) as measure:
                    turns[kind].append(_turn(kind, measure, options))
            kinds.reverse()
        with submitter.started(STANDARD, environment) as measure:
            measure("rate", 100)  # until its workers have started
            chunked = measure("chunked_rate", 100_000)
        stack.enter_context(submitter.worker_commands(MAP_WORKERS - submitter.WORKERS, environment))
        maps = _measure_maps(environment, options)
    medians = {kind: Turn(*map(statistics.median, zip(*found, strict=True))) for kind, found in turns.items()}
    section = Section("The executor")
    section.notes.append(
        f"Medians of {len(turns[NAMED])} alternating turns. Efficiency is the CPU time of calls of 10 ms, divided by"
        " twice the elapsed time. With replicas, the workers are two `dthreading worker` commands."
    )
    rows = [[kind, *turn] for kind, turn in medians.items()]
    section.tables.append(Table(["pool", "empty calls/s", "one call, ms", "efficiency, %"], rows))
    section.add(f"{STANDARD} with chunksize=1000", chunked, "empty calls/s")
    _add_goals(section, medians)
    _add_maps(section, maps)
    return section


def _measure_maps(environment: Mapping[str, str], options: Options) -> dict[str, MapTurn]:
    turns: dict[str, list[MapTurn]] = {NAMED: [], UNNAMED: [], STANDARD: []}
    for _ in range(options.pick(5, 1)):
        for kind, found in turns.items():
            with submitter.started(kind, environment, MAP_WORKERS) as measure:
                measure("short_map_ms", 10)  # until its workers have started
                short_ms = measure("short_map_ms", options.pick(30, 10))
                found.append(MapTurn(short_ms, measure("large_partial_ms", PARTIAL_CALLS)))
    return {kind: MapTurn(*map(statistics.median, zip(*found, strict=True))) for kind, found in turns.items()}


def _add_maps(section: Section, maps: dict[str, MapTurn]) -> None:
    rows = [
        ["8 calls of 20 ms, repeated", *(turn.short_ms for turn in maps.values())],
        [f"{PARTIAL_CALLS} calls of a partial with 300 KB", *(turn.partial_ms for turn in maps.values())],
    ]
    section.tables.append(Table([f"a map on {MAP_WORKERS} workers, ms", *maps], rows))
    ours, theirs = maps[UNNAMED].short_ms, maps[STANDARD].short_ms
    section.goal(
        f"a short map without a name, against {STANDARD}", ours / theirs, "x",
        measured=f"{ours:.0f} ms", floor=f"{STANDARD} {theirs:.0f} ms", at_most=1.25,
    )  # fmt: skip


def _turn(kind: str, measure: Measure, options: Options) -> Turn:
    empty_calls = options.pick(20_000, 5000)
    if kind == DASK:
        empty_calls //= 20
    measure("efficiency", 50)  # until its workers have started
    return Turn(
        single_ms=measure("single_ms", options.pick(100, 20)),
        efficiency=measure("efficiency", options.pick(500, 100)),
        rate=measure("rate", empty_calls),
    )


def _add_goals(section: Section, medians: dict[str, Turn]) -> None:
    ours = medians[NAMED]
    measured = f"{ours.efficiency:.0f} %"
    section.goal("efficiency of calls of 10 ms", ours.efficiency, "%", measured=measured, floor="none", at_least=80)
    for kind, times in ((STANDARD, 2.5), (DASK, 20)):
        if theirs := medians.get(kind):
            section.goal(
                f"empty calls, against {kind}", ours.rate / theirs.rate, "x",
                measured=f"{ours.rate:.0f}/s", floor=f"{kind} {theirs.rate:.0f}/s", at_least=times,
            )  # fmt: skip
    if theirs := medians.get(DASK):
        section.goal(
            "one call, against Dask", ours.single_ms / theirs.single_ms, "x",
            measured=f"{ours.single_ms:.1f} ms", floor=f"Dask {theirs.single_ms:.1f} ms", at_most=1,
        )  # fmt: skip
