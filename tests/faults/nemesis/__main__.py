# SPDX-License-Identifier: Apache-2.0
"""Runs the nemesis test by hand: `python -m tests.faults.nemesis --minutes 3`. One line per nemesis and size."""

import argparse
import random
import sys
import tempfile
import time
from pathlib import Path

from dthreading.testing.nemesis import CUTS
from tests.faults.nemesis.disks import DiskNemesis
from tests.faults.nemesis.harness import Fire
from tests.faults.nemesis.proxies import SILENT_PROXIES, ProxiedFire

KINDS = (*DiskNemesis.KINDS, SILENT_PROXIES)


def main() -> int:
    """Run the command. Return 1 if a violation was found."""
    parser = argparse.ArgumentParser(prog="python -m tests.faults.nemesis", description=__doc__)
    parser.add_argument("--minutes", type=float, default=3.0, help="for each nemesis and each size of group")
    parser.add_argument("--kind", action="append", choices=[*KINDS, "all"], help="run only this nemesis")
    parser.add_argument("--size", action="append", type=int, choices=(3, 5), help="how many replicas")
    parser.add_argument("--here", action="store_true", help="run all processes on this machine, without namespaces")
    parser.add_argument("--sync-ms", type=float, default=0.0, help="delay all syncs by so much throughout")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20))
    parser.add_argument("--keep", type=Path, help="a folder in which to keep the recordings")
    chosen = parser.parse_args()
    found = 0
    for size in chosen.size or (3, 5):
        for kind in chosen.kind or KINDS:
            if chosen.here and kind in CUTS:
                print(f"{size} replicas, {kind}: left out, since there are no links between them", flush=True)
                continue
            kinds = DiskNemesis.KINDS if kind == "all" else (kind,)
            folder = Path(tempfile.mkdtemp(prefix=f"fire-{size}-{kind}-", dir=chosen.keep))
            began = time.monotonic()
            if kind == SILENT_PROXIES:
                fire: Fire = ProxiedFire(folder, size, chosen.seed)
            else:
                fire = Fire(folder, size, kinds, chosen.seed, machines=not chosen.here, sync_s=chosen.sync_ms / 1000)
            judgement = fire.run(60 * chosen.minutes)
            found += len(judgement.faults)
            print(f"{size} replicas, {kind}: {judgement} in {time.monotonic() - began:.0f} s (seed {chosen.seed})")
            print(f"    {fire.story.splitlines()[0]}; clients: {dict(fire.struck)}; {folder}", flush=True)
            for fault in judgement.faults:
                print(fault)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
