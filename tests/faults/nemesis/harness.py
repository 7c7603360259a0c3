# SPDX-License-Identifier: Apache-2.0
"""Runs real clients against real replicas while nemeses inject faults into both, then checks the histories.

Each replica and each client has its own machine, a network namespace. Where namespaces are not available, all are
plain local processes and there are no partitions.
"""

import os
import random
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from dthreading.objects import ready
from dthreading.testing import NotHere
from dthreading.testing.groups import Group
from dthreading.testing.machines import Host, MachineGroup
from dthreading.testing.nemesis import CUTS, Striker
from tests.faults.nemesis.disks import DiskNemesis
from tests.faults.nemesis.history_check import CheckResult, check_histories

LEASE_S: Final = 3.0
"""The clients' lease: long enough for a busy machine, and short enough to be lost often."""
CLIENTS: Final = 4
END_S: Final = 60.0
"""How long clients may take to finish after the faults end: twenty leases."""


def have_machines() -> bool:
    """Return whether this system can simulate machines."""
    try:
        MachineGroup(1).close()
    except NotHere:
        return False
    return True


@contextmanager
def reaching_only(group: MachineGroup, machine: str, replica: Any) -> Iterator[None]:
    """Cut a client's machine off from all replicas but one."""
    others = [other.name for other in group.replicas if other is not replica]

    def set_cut(*, cut: bool) -> None:
        group.network.set_links([machine], others, cut=cut)
        group.network.set_links(others, [machine], cut=cut)

    set_cut(cut=True)
    try:
        yield
    finally:
        set_cut(cut=False)


class LocalHost:
    """A stand-in for a client's machine that runs processes locally."""

    def __init__(self, group: Group, name: str) -> None:
        self.name = name
        self._keeper = group.keeper

    def start(self, *words: Any, **options: Any) -> subprocess.Popen[Any]:
        """Start a process, like `Host.start`."""
        return self._keeper.start(list(map(str, words)), **options)

    def run(self, *words: Any, **options: Any) -> None:
        """Run a command, like `Host.run`."""
        subprocess.run(list(map(str, words)), check=True, **options)


class Client:
    """A client machine and its process, which is restarted repeatedly."""

    def __init__(self, fire: Fire, host: Host | LocalHost) -> None:
        self.fire = fire
        self.host = host
        self.lives = 0
        self.process: subprocess.Popen[Any] | None = None

    def start(self) -> None:
        self.lives += 1
        self.label = f"{self.host.name}.{self.lives}"
        with (self.fire.folder / f"{self.label}.log").open("w") as log:
            self.process = self.host.start(
                sys.executable, "-m", "tests.faults.nemesis.client", self.label, self.fire.folder, self.fire.seed,
                env={**os.environ, **self.fire.group.environment(DTHREADING_LEASE=str(LEASE_S))},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )  # fmt: skip

    def hears(self) -> str:
        assert self.process is not None
        assert self.process.stdout is not None
        return str(self.process.stdout.readline()).strip()

    def kill(self) -> None:
        assert self.process is not None
        self.process.kill()
        self.close()

    def close(self) -> None:
        assert self.process is not None
        self.process.wait()
        for stream in (self.process.stdin, self.process.stdout):
            assert stream is not None
            stream.close()


class Fire:
    """One run of the nemesis test.

    Args:
        folder: an empty folder for the recordings.
        size: the number of replicas.
        kinds: the nemeses that inject faults into the replicas.
        seed: the seed of the random choices.
        machines: whether each process has its own simulated machine.
        sync_s: the delay of all syncs. With a few milliseconds, the leader writes its log on a thread.

    """

    def __init__(
        self, folder: Path, size: int, kinds: tuple[str, ...], seed: int, *, machines: bool = True, sync_s: float = 0.0
    ) -> None:
        self.sync_s = sync_s
        self.folder = folder
        self.size = size
        self.machines = machines
        self.kinds = kinds if machines else tuple([kind for kind in kinds if kind not in CUTS])
        self.seed = str(seed)
        self.struck: Counter[str] = Counter()
        """The number of faults of each kind injected into clients."""
        self.story = ""
        self.judgement = CheckResult()

    def run(self, seconds: float) -> CheckResult:
        """Inject faults for `seconds`, then check the histories."""
        with self.make_group() as self.group:
            self.clients = [Client(self, self.machine(f"c{number}")) for number in range(1, CLIENTS + 1)]
            self.group.wait_until_ready()
            self.install_classes()
            for client in self.clients:
                client.start()
            for client in self.clients:
                assert client.hears() == "busy", (self.folder / f"{client.label}.log").read_text()
            self.inject_faults(seconds)
            left = self.end()
        self.judgement = check_histories(self.folder)
        self.judgement.faults += left
        return self.judgement

    def make_group(self) -> Group:
        return (MachineGroup if self.machines else Group)(self.size, directory=self.folder / "group")

    def make_nemesis(self) -> Striker:
        seed = int(self.seed)
        return DiskNemesis(self.group, *self.kinds, every=LEASE_S, lasts=3 * LEASE_S, seed=seed, sync_s=self.sync_s)

    def machine(self, name: str) -> Host | LocalHost:
        """Return a machine for a client."""
        return self.group.machine(name) if isinstance(self.group, MachineGroup) else LocalHost(self.group, name)

    def install_classes(self) -> None:
        """Add the user classes with the operator's command."""
        words = (sys.executable, "-m", "dthreading.commands", "objects", "add")
        environment = {**os.environ, **self.group.environment()}
        for name in ("Counter", "Stack", "Election"):
            self.clients[0].host.run(*words, f"{ready.__file__}:{name}", env=environment, capture_output=True)

    def inject_faults(self, seconds: float) -> None:
        """Run the nemesis against the group, and inject faults into the clients meanwhile."""
        rng = random.Random(self.seed)
        ends = time.monotonic() + seconds
        with self.make_nemesis() as nemesis:
            while (left := ends - time.monotonic()) > 0:
                time.sleep(min(left, rng.random() * LEASE_S))
                self.strike(rng.choice(self.clients), rng)
        self.story = str(nemesis)

    def strike(self, client: Client, rng: random.Random) -> None:
        how = rng.choice(
            ("killed", "stopped", "cut off", "left one replica") if self.machines else ("killed", "stopped")
        )
        self.struck[how] += 1
        seconds = rng.random() * 3 * LEASE_S
        assert client.process is not None
        if how == "killed":
            client.kill()
            client.start()
            client.hears()
        elif how == "stopped":
            client.process.send_signal(signal.SIGSTOP)
            time.sleep(seconds)
            client.process.send_signal(signal.SIGCONT)
        elif how == "left one replica":
            assert isinstance(self.group, MachineGroup)
            with reaching_only(self.group, client.host.name, rng.choice(self.group.replicas)):
                time.sleep(seconds)
        else:
            assert isinstance(client.host, Host)
            client.host.cut()
            time.sleep(seconds)
            client.host.mend()

    def end(self) -> list[str]:
        """Tell all clients to finish now that the faults are over, and report those that cannot."""
        for client in self.clients:
            assert client.process is not None
            assert client.process.stdin is not None
            client.process.stdin.write("end\n")
            client.process.stdin.flush()
        late = threading.Timer(END_S, self.abort)
        late.start()
        said = {client.label: client.hears() for client in self.clients}
        late.cancel()
        for client in self.clients:
            client.close()
        return [
            f"{label} is left waiting\n{(self.folder / f'{label}.log').read_text()}"
            for label, word in said.items()
            if word != "done"
        ]

    def abort(self) -> None:
        """Abort the remaining clients, which print their stacks."""
        for client in self.clients:
            if client.process is not None and client.process.poll() is None:
                client.process.send_signal(signal.SIGABRT)
