# SPDX-License-Identifier: Apache-2.0
"""The nemesis for servers that keep their log in PostgreSQL.

Usage: `python -m tests.replicas.postgres.nemesis --minutes 60`.

It injects those faults of docs/postgres.md that must lose nothing, and checks the run as the main nemesis does.
"""

import argparse
import contextlib
import random
import resource
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import ClassVar

from dthreading.testing.nemesis import NEMESES, Striker
from tests.faults.nemesis.harness import LEASE_S, Fire
from tests.replicas.postgres.postgres import Postgres, Servers
from tests.replicas.postgres.slow_link import standby_behind_link

OF_SERVERS = ("kill-leader", "kill-random", "pause")
OF_THE_DATABASE = ("cut", "cut-off", "late", "freeze", "restart", "dump")
OF_STANDBYS = ("synchronous", "standby-down", "two-primaries", "asynchronous", "backup")
DURING_UPLOADS = ("upload-failover", "upload-cut", "upload-cut-off", "upload-stop", "upload-kill-all")

IS_UPLOADING = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%KEY SHARE'"


class Faults(Striker):
    """Injects faults one at a time. After each there is a leader, and no standby."""

    KINDS: ClassVar = (*OF_SERVERS, "stop", "kill-all", *OF_THE_DATABASE, *OF_STANDBYS, *DURING_UPLOADS)

    def __init__(self, postgres: Postgres, servers: Servers, *kinds: str, seed: int) -> None:
        super().__init__(*kinds, every=LEASE_S / 2, lasts=2 * LEASE_S, seed=seed)
        self._postgres, self._servers = postgres, servers
        self.kinds: Counter[str] = Counter()

    def _strike(self, kind: str, rng: random.Random, seconds: float) -> None:
        fault = NEMESES[kind](self._servers, rng) if kind in OF_SERVERS else self._fault(kind, rng)
        with fault as done:
            self.kinds[kind] += 1
            self._struck(f"{done}, for {seconds:.2f} s")
            self._ending.wait(seconds)
        self._servers.wait_until_ready()
        self._postgres.primary.until(lambda: self._postgres.primary.ask("SELECT doubt = 0 FROM dthreading_group"))

    @contextlib.contextmanager
    def _fault(self, kind: str, rng: random.Random) -> Iterator[str]:
        postgres, servers = self._postgres, self._servers
        match kind:
            case "stop":
                servers.stop(servers.leader())
                yield "the leader is stopped"
                servers.start()
            case "kill-all":
                servers.kill()
                yield "all servers are killed"
                servers.start()
            case "cut":
                yield f"{postgres.cut(rng.choice(('true', 'random() < 0.5')))} connections are cut"
            case "cut-off":
                backend = postgres.primary.ask(
                    "SELECT backend FROM dthreading_server s, dthreading_group WHERE s.id = leader"
                )
                with postgres.frozen(backend):
                    yield "the leader hears nothing of the database"
            case "freeze":
                with postgres.frozen():
                    yield "the database freezes"
            case "dump":
                with postgres.dumping():
                    yield "a dump is made"
            case "late":
                with postgres.holding_appends():
                    yield "appends wait"
            case "restart":
                postgres.primary.stop(rng.choice((signal.SIGINT, signal.SIGQUIT)))
                yield "the database is away"
                postgres.primary.start()
            case _ if kind in DURING_UPLOADS:
                yield from self._during_upload(kind.removeprefix("upload-"), rng)
            case _:
                yield from self._of_standbys(kind)

    def _during_upload(self, kind: str, rng: random.Random) -> Iterator[str]:
        """Injects that fault while the leader saves a snapshot, which a slow standby delays."""
        postgres, servers = self._postgres, self._servers

        def start_upload() -> bool:
            servers.command("backup", servers.directory / "backup", servers=servers.leader().address)
            return bool(postgres.primary.ask(IS_UPLOADING))

        servers.store(megabytes=6)
        with standby_behind_link(postgres) as link:
            link.bytes_per_s = 2_000_000
            servers.until(start_upload)
            self._ending.wait(2 * rng.random())
            if kind == "failover":
                postgres.fail_over()
                yield "a synchronous standby takes over during an upload"
                return
            with self._fault(kind, rng) as done:
                yield f"{done} during an upload"
            postgres.primary.set("synchronous_standby_names", "")
            postgres.standby.stop()

    def _of_standbys(self, kind: str) -> Iterator[str]:
        postgres, servers = self._postgres, self._servers
        match kind:
            case "synchronous":
                postgres.add_standby(synchronous=True)
                yield "a synchronous standby is to take over, and a follower to die"
                servers.kill(servers.follower())  # without the leader, all sessions would end
                postgres.fail_over()
                servers.start()
            case "standby-down":
                postgres.add_standby(synchronous=True)
                postgres.standby.stop()
                yield "the synchronous standby is down"
                postgres.primary.set("synchronous_standby_names", "")
            case "two-primaries":
                postgres.add_standby(synchronous=True)
                postgres.standby.promote()
                yield "the synchronous standby is promoted beside its primary"
                postgres.fail_over()
            case _:
                term = postgres.primary.ask("SELECT term FROM dthreading_group")
                if kind == "backup":
                    postgres.copy()
                else:
                    postgres.add_standby(synchronous=False)
                    postgres.standby.stop(signal.SIGINT)
                yield f"the database is to go back to this moment ({kind})"
                if term == postgres.primary.ask("SELECT term FROM dthreading_group"):  # else sessions would end
                    postgres.fail_over()


class DatabaseFire(Fire):
    """A nemesis run against the database, during which clients are also killed and paused."""

    def __init__(self, postgres: Postgres, folder: Path, kinds: tuple[str, ...], seed: int) -> None:
        super().__init__(folder, 2, kinds, seed, machines=False)
        self._postgres = postgres

    def make_group(self) -> Servers:
        return Servers(self._postgres.url, self.size, directory=self.folder / "group")

    def make_nemesis(self) -> Faults:
        self.faults = Faults(self._postgres, self.group, *self.kinds, seed=int(self.seed))
        return self.faults


def main() -> int:
    """Returns 1 if a violation was found."""
    parser = argparse.ArgumentParser(prog="python -m tests.replicas.postgres.nemesis", description=__doc__)
    parser.add_argument("--minutes", type=float, default=3.0, help="of faults in all")
    parser.add_argument("--round", type=float, default=3.0, help="minutes after which a history is judged")
    parser.add_argument("--kind", action="append", choices=Faults.KINDS, help="only this one")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20))
    chosen = parser.parse_args()
    found, left, seed = 0, chosen.minutes, chosen.seed
    while left > 0:
        folder = Path(tempfile.mkdtemp(prefix="fire-database-"))
        began_s = time.process_time()
        with Postgres() as postgres:
            fire = DatabaseFire(postgres, folder, tuple(chosen.kind or Faults.KINDS), seed)
            judgement = fire.run(60 * min(left, chosen.round))
        given_back, renewed = map(fire.group.logs().count, ("has written it back", "all sessions have ended"))
        if renewed:
            judgement.faults.append(f"all sessions were ended {renewed} times\n{fire.story}")
        cpu_s, peak_mb = time.process_time() - began_s, resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024
        print(f"{judgement} (seed {seed})\n    {dict(fire.faults.kinds)}; {given_back} times given back")
        print(f"    {cpu_s:.0f} s of CPU to strike and judge, {peak_mb} MB at most so far", flush=True)
        if judgement.faults or judgement.undecided:
            print(*judgement.faults, f"all is in {folder}", sep="\n", flush=True)
        else:
            shutil.rmtree(folder)
        found, left, seed = found + len(judgement.faults), left - chosen.round, seed + 1
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
