# SPDX-License-Identifier: Apache-2.0
"""Runs the benchmarks in sequence and prints the results as Markdown and JSON."""

from __future__ import annotations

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

NAMES = {
    "pair": "latency.lock_pair",
    "rates": "load.throughput",
    "queues": "load.queue_rates",
    "raw": "load.raw_commands",
    "calls": "cost.cpu_per_call",
    "scale": "load.scale",
    "footprint": "cost.memory_footprint",
    "bounded": "cost.bounded_growth",
    "idle": "cost.idle_cpu",
    "page": "cost.status_page",
    "encrypted": "latency.tls",
    "database": "latency.database",
    "distance": "latency.wide_area",
    "failover": "latency.failover",
    "moments": "latency.startup_and_kill",
    "parts": "cost.call_profile",
    "members": "latency.membership_change",
    "newcomer": "latency.learner_catch_up",
    "opcodes": "cost.opcodes",
    "private": "latency.private_objects",
    "kept": "latency.kept_locks",
    "coroutines": "latency.asyncio_tasks",
    "objects": "latency.replicated_objects",
    "data": "cost.shared_data",
    "traffic": "cost.traffic",
    "at_rest": "load.idle_objects",
    "backlog": "load.long_queue",
    "sessions": "load.session_expiry",
    "hogs": "load.cpu_contention",
    "drift": "load.soak",
}
"""The module of each benchmark, by the name that the command line and the JSON use."""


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
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"of {', '.join(NAMES)}; all of them if left out")
    parser.add_argument("--quick", action="store_true", help="shorter and rougher")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the figures there as well")
    parser.add_argument("--svg", type=Path, metavar="DIR", help="draw plots into this folder")
    parser.add_argument("--strict", action="store_true", help="status 1 also when a demand of speed is missed")
    parser.add_argument(
        "--peers", type=Path, metavar="FILE", help="what benchmarks/peers/run.py wrote, for the demands"
    )
    parser.add_argument(
        "--base",
        metavar="REV",
        help=f"compare this working tree with that revision; NAMEs are of {', '.join(compare_revision.CELLS)}",
    )
    parser.add_argument("--commands", type=int, metavar="N", help="for `bounded` (200 000; quick: 40 000)")
    parser.add_argument("--seconds", type=float, metavar="N", help="of each measurement in `pair`, `rates` and --base")
    parser.add_argument("--minutes", type=float, metavar="N", help="how long `drift` and `hogs` watch")
    chosen = parser.parse_args()
    if not sys.platform.startswith("linux"):
        parser.error("these benchmarks read /proc and pin processes to CPUs, so they run on Linux only")
    unknown = set(chosen.names) - set(compare_revision.CELLS if chosen.base else NAMES)
    if unknown:
        parser.error(f"there is no benchmark {', '.join(sorted(unknown))}")
    commands = chosen.commands or (40_000 if chosen.quick else 200_000)
    return Options(quick=chosen.quick, commands=commands, minutes=chosen.minutes, seconds=chosen.seconds), chosen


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
