# SPDX-License-Identifier: Apache-2.0
"""A named executor on three replicas, beside `ProcessPoolExecutor` and Dask, with no batching by the caller."""

import contextlib
import importlib.util
import statistics
from typing import NamedTuple

from benchmarks.harness import submitter
from benchmarks.harness.core import Options, Section, Table, group
from benchmarks.harness.submitter import DASK, NAMED, STANDARD, Measure


class Turn(NamedTuple):
    rate: float
    single_ms: float
    efficiency: float


def run(options: Options) -> Section:
    kinds = [NAMED, STANDARD]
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
    medians = {kind: Turn(*map(statistics.median, zip(*found, strict=True))) for kind, found in turns.items()}
    section = Section("The executor")
    section.notes.append(
        f"Medians of {len(turns[NAMED])} alternating turns. Efficiency is the CPU time of calls of 10 ms, divided by"
        " twice the elapsed time. With replicas, the workers are two `dthreading worker` commands."
    )
    rows = [[kind, *turn] for kind, turn in medians.items()]
    section.tables.append(Table(["pool", "empty calls/s", "one call, ms", "efficiency, %"], rows))
    _add_goals(section, medians)
    return section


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
