# SPDX-License-Identifier: Apache-2.0
"""Runs the benchmarks in sequence and prints the results as Markdown and JSON."""

import argparse
import importlib
import json
import os
import platform
import signal
import sys
import time
from pathlib import Path
from typing import Any

from benchmarks.harness import compare_revision, svg, targets
from benchmarks.harness.core import Options, Section

MODULES = (
    "latency.lock_pair",
    "load.throughput",
    "load.queue_rates",
    "load.transactions",
    "features.beside",
    "load.executor",
    "load.raw_commands",
    "cost.several_groups",
    "load.scale",
    "cost.memory_footprint",
    "cost.peak_memory",
    "cost.slow_disk_memory",
    "cost.large_state",
    "cost.many_queues",
    "cost.bounded_growth",
    "latency.tls",
    "latency.database",
    "latency.wide_area",
    "latency.wake_ups",
    "latency.failover",
    "latency.startup_and_kill",
    "cost.opcodes",
    "latency.kept_locks",
    "latency.asyncio_tasks",
    "load.containers",
    "load.rate_limits",
    "cost.traffic",
    "load.long_queue",
    "load.delayed_items",
    "load.cpu_contention",
    "load.pressure",
    "load.soak",
)
"""The benchmarks, in the order in which they run."""

NAMES = {module.rpartition(".")[2]: module for module in MODULES}
"""The command line and the JSON name each benchmark after its module."""


def main() -> int:
    """Run the requested benchmarks. Return 1 if a target was missed."""
    options, chosen = _parse()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that groups and temporary trees are cleaned up
    about = machine()
    if chosen.base:
        return compare_revision.run(chosen.base, chosen.names, options)
    sections: dict[str, Section] = {}
    for name in chosen.names or NAMES:
        print(f"{name} ...", file=sys.stderr, flush=True)
        began = time.monotonic()
        section = importlib.import_module(f"benchmarks.{NAMES[name]}").run(options)
        section.seconds = round(time.monotonic() - began, 1)
        sections[name] = section
        print(section.markdown(), end="\n\n", flush=True)
    about["load after"] = round(os.getloadavg()[0], 2)
    print(f"On {', '.join(f'{name} {value}' for name, value in about.items())}.")
    if chosen.json:
        found = {"machine": about, **{name: section.as_json() for name, section in sections.items()}}
        chosen.json.write_text(json.dumps(found, indent=1))
        print(f"As JSON: {chosen.json}")
    if chosen.svg:
        drawn = svg.write([plot for section in sections.values() for plot in section.plots], chosen.svg)
        print(f"Plots: {', '.join(map(str, drawn)) or 'none of these benchmarks has one'}")
    figures = [figure for section in sections.values() for figure in section.figures]
    goals = [figure for figure in figures if figure.goal]
    if chosen.peers or not chosen.names:
        goals += targets.against_peers(json.loads(chosen.peers.read_text()) if chosen.peers else {"systems": {}})
    if goals:
        print(targets.table(goals).markdown())
    missed = [f.what for f in figures if f.kept is False and not f.goal]
    missed += [f.what for f in goals if f.kept is False and chosen.strict]
    if missed:
        print(f"Missed: {'; '.join(missed)}")
    return 1 if missed else 0


def _parse() -> tuple[Options, argparse.Namespace]:
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"any of {', '.join(NAMES)} (default: all)")
    parser.add_argument("--quick", action="store_true", help="run shorter, less precise measurements")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the results to this file")
    parser.add_argument("--svg", type=Path, metavar="DIR", help="draw plots into this folder")
    parser.add_argument("--strict", action="store_true", help="also exit with 1 if a speed target is missed")
    parser.add_argument(
        "--peers", type=Path, metavar="FILE", help="the output of benchmarks/peers/run.py, for the targets"
    )
    parser.add_argument(
        "--base",
        metavar="REV",
        help=f"compare this working tree with that revision; NAME is then any of {', '.join(compare_revision.CELLS)}",
    )
    parser.add_argument("--commands", type=int, metavar="N", help="for bounded_growth (200 000; quick: 40 000)")
    parser.add_argument(
        "--seconds", type=float, metavar="N", help="per measurement in lock_pair, throughput, beside, --base"
    )
    parser.add_argument("--minutes", type=float, metavar="N", help="the duration of soak and cpu_contention")
    parser.add_argument(
        "--slow-disk",
        type=float,
        default=0,
        metavar="MS",
        help="in beside, make each sync of the group so much slower",
    )
    parser.add_argument("--rows", default="", metavar="REGEX", help="in beside, only the rows with such a title")
    chosen = parser.parse_args()
    if not sys.platform.startswith("linux"):
        parser.error("these benchmarks read /proc and pin processes to CPUs, so they run on Linux only")
    unknown = set(chosen.names) - set(compare_revision.CELLS if chosen.base else NAMES)
    if unknown:
        parser.error(f"there is no benchmark {', '.join(sorted(unknown))}")
    commands = chosen.commands or (40_000 if chosen.quick else 200_000)
    options = Options(
        quick=chosen.quick,
        commands=commands,
        minutes=chosen.minutes,
        seconds=chosen.seconds,
        slow_disk_ms=chosen.slow_disk,
        rows=chosen.rows,
    )
    return options, chosen


def machine() -> dict[str, Any]:
    """Describe the machine on which the measurements are taken."""
    return {
        "python": platform.python_version(),
        "system": f"{platform.system()} {platform.release()}",
        "cores": os.cpu_count(),
        "load before": round(os.getloadavg()[0], 2),
    }


if __name__ == "__main__":
    sys.exit(main())
