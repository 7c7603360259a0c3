# SPDX-License-Identifier: Apache-2.0
"""Benchmark of lock services: python run.py --systems etcd,zookeeper --workloads W1,W3 --out results.json"""

import argparse
import contextlib
import fcntl
import functools
import importlib
import json
import os
import pkgutil
import platform
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent))

import adapters
from harness.floor import floor
from harness.turns import alternate
from harness.worker import Pool
from harness.workloads import Workloads, is_in, needs

ALL = ["W1", "W2", "W3", "W4", "W5", "W6", "W7", "W10", "W11", "W9"]  # W9 is last, since it kills a server


def registry() -> dict[str, tuple[str, Any]]:
    """Every system of every adapter module that can be imported."""
    found: dict[str, tuple[str, Any]] = {}
    for info in pkgutil.iter_modules(adapters.__path__):
        if info.name == "template":
            continue
        module = f"adapters.{info.name}"
        try:
            systems = importlib.import_module(module).SYSTEMS
        except ImportError as exc:
            print(f"# adapter {info.name} left out: {exc}", file=sys.stderr)
            continue
        for name, cls in systems.items():
            found[name] = (module, cls)
    return found


SPINNER = """
import os
os.nice(19)
while os.getppid() == {}:
    for _ in range(1000000):
        pass
"""


class Awake:
    """With --awake: spinners of lowest priority, so that no CPU sleeps between messages."""

    def __init__(self, on: bool):
        self.procs = (
            [
                subprocess.Popen(
                    [
                        sys.executable,
                        "-c",
                        SPINNER.format(os.getpid()),
                    ]
                )
                for _ in range(os.cpu_count() or 1)
            ]
            if on
            else []
        )

    def stop(self) -> None:
        for p in self.procs:
            p.kill()
            p.wait()


def brief(figures: dict[str, Any]) -> str:
    return " ".join(f"{k}={v:.4g}" if isinstance(v, float) else f"{k}={v}" for k, v in figures.items() if k != "turns")


def info(system: Any, start_s: float) -> dict[str, Any]:
    """What a system says of itself."""
    return {
        "nodes": system.nodes,
        "durability": system.durability,
        "notes": system.notes,
        "versions": system.versions(),
        "crash_ttl_s": system.crash_ttl,
        "start_s": round(start_s, 2),
    }


@contextlib.contextmanager
def started(name: str, module: str, cls: Any, args: Any, record: dict[str, Any]) -> Iterator[Workloads]:
    """Starts a system and its first client, and stops them afterwards."""
    with contextlib.ExitStack() as stack:
        workdir = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix=f"peers-{name}-", dir=args.work_dir)))
        system = cls(workdir, dict(o.split("=", 1) for o in args.opt))
        stack.callback(system.stop)
        began = time.monotonic()
        try:
            system.start()
        except Exception:
            if args.verbose:
                for log in sorted(workdir.glob("*.log")):
                    print(f"--- {log.name}\n" + "\n".join(log.read_text(errors="replace").splitlines()[-15:]))
            raise
        record["info"] = info(system, time.monotonic() - began)
        record.pop("failed", None)
        pool = Pool(module, name, system, workdir)
        stack.callback(pool.stop)
        pool.ensure(1)
        if system.warm_seconds:
            pool.run([[("LockLoop", {"name": f"warm-{i}"})] for i in range(2)], 0.0, system.warm_seconds)
        yield Workloads(pool, args.seconds)


def measure(work: Workloads, cell: str, verbose: bool) -> dict[str, Any]:
    """One turn of one system, on objects of its own."""
    cells = getattr(work, cell.partition(" ")[0])()
    thunk = next((thunk for name, thunk in cells if name == cell), None)
    if thunk is None or needs(cell) not in work.pool.system.features:
        return {"unsupported": True}
    try:
        return thunk()
    except Exception as exc:
        if verbose:
            traceback.print_exc()
        return {"error": str(exc).strip().splitlines()[-1][:300] if str(exc) else repr(exc)}
    finally:
        if work.pool.system.shrink_pool:  # its idle clients would slow the next system down
            work.pool.ensure(0)


def compare(systems: dict[str, Workloads], args: Any, records: dict[str, Any], save: Any) -> None:
    """Measures each selected cell on all running systems."""
    run = time.time_ns()
    for workload in args.workloads:
        for cell in dict.fromkeys(cell for work in systems.values() for cell, _ in getattr(work, workload)()):
            if args.cells and not any(is_in(cell, prefix) for prefix in args.cells):
                continue
            measures = {name: functools.partial(measure, work, cell, args.verbose) for name, work in systems.items()}
            turns = 1 if workload == "W9" else args.turns  # a killed server is not started again
            for name, figures in alternate(measures, turns).items():
                records[name]["cells"][cell] = figures | {"run": run}
                print(f"{name:18} {cell:14} {brief(figures)}", flush=True)
            save()


def main() -> None:
    found = registry()
    p = argparse.ArgumentParser(description=__doc__)
    p.add_argument("--systems", default="", help="comma list, or 'all'; known: " + ", ".join(found))
    p.add_argument("--workloads", default=",".join(ALL), help="comma list out of " + ",".join(ALL))
    p.add_argument("--cells", default="", help="comma list of cell prefixes, such as 'W2 16,W3'")
    p.add_argument("--seconds", type=float, default=1.0, help="measured seconds in a turn")
    p.add_argument("--turns", type=int, default=4, help="how often each system is measured in a cell")
    p.add_argument("--out", default="results.json", help="merged into when it exists")
    p.add_argument("--lock-file", help="flock this file during the run")
    p.add_argument("--work-dir", help="where servers keep their data (default: the temporary directory)")
    p.add_argument("--floor", action="store_true", help="also measure loopback and disk")
    p.add_argument("--floor-dirs", default="", help="comma list of directories for the disk floor")
    p.add_argument("--opt", action="append", default=[], help="adapter option, such as etcd.bin=PATH")
    p.add_argument(
        "--awake",
        action="store_true",
        help="keep every CPU busy at lowest priority: shows cost without wake-ups of idle CPUs "
        "(foreign_cpus then counts the spinners)",
    )
    p.add_argument("--verbose", action="store_true")
    args = p.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that servers are stopped on the way out
    args.workloads = [w for w in args.workloads.split(",") if w]
    args.cells = [c.strip() for c in args.cells.split(",") if c.strip()]
    names = list(found) if args.systems == "all" else [s for s in args.systems.split(",") if s]
    unknown = [n for n in names if n not in found]
    if unknown:
        p.error(f"unknown systems {unknown}; known: {', '.join(found)}")
    out = Path(args.out)
    results: dict[str, Any] = json.loads(out.read_text()) if out.exists() else {"systems": {}}
    results["machine"] = {"cpus": os.cpu_count(), "python": platform.python_version(), "kernel": platform.release()}

    def save() -> None:
        part = out.with_suffix(".part")
        part.write_text(json.dumps(results, indent=1, sort_keys=True))
        part.replace(out)

    with contextlib.ExitStack() as stack:
        stack.callback(save)
        if args.lock_file:
            fcntl.flock(stack.enter_context(Path(args.lock_file).open("a")), fcntl.LOCK_EX)
        if args.floor:
            directories = [Path(d) for d in args.floor_dirs.split(",") if d] or [Path(tempfile.gettempdir())]
            results["floor"] = floor(directories, args.seconds)
            for k, v in results["floor"].items():
                print(f"{'floor':18} {k:28} {brief(v)}", flush=True)
        stack.callback(Awake(args.awake).stop)
        systems = {}
        for name in names:
            record = results["systems"].setdefault(name, {"cells": {}})
            try:
                systems[name] = stack.enter_context(started(name, *found[name], args, record))
            except Exception as exc:
                record["failed"] = repr(exc)[:500]
                print(f"{name:18} FAILED {exc!r}", flush=True)
        compare(systems, args, results["systems"], save)


if __name__ == "__main__":
    main()
