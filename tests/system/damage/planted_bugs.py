# SPDX-License-Identifier: Apache-2.0
"""Bugs in the code of one object, named "faulty", which every replica and command of a test then has."""

import contextlib
import re
import site
import subprocess
import venv
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from tests.cluster import ROOT
from tests.system.damage.host import Host, Server
from tests.system.programs import PATIENCE_S, until

REFUSAL: Final = "is damaged by a bug in dthreading"

_PLANT: Final = """
from replicas.objects.events import Event
def planted(self, *arguments, method=Event.{method}):
    if self.name == "faulty":
        raise KeyError("planted")
    return method(self, *arguments)
Event.{method} = planted
"""

_PLANT_IN_APPLY: Final = """
from replicas.machine.core import Machine
def planted(self, entry, call=None, apply=Machine.apply):
    effects = apply(self, entry, call)
    if b"\\xa6faulty\\xa5Event" in entry.value:  # the name and kind of an Attach
        raise KeyError("planted")
    return effects
Machine.apply = planted
"""

BUGS: Final = {"load": _PLANT.format(method="load"), "dump": _PLANT.format(method="dump"), "apply": _PLANT_IN_APPLY}

EARLY_SNAPSHOTS: Final = """
from replicas.replica import snapshots as snapshot_policy
snapshot_policy.LOG_BYTES = 100_000
"""

FILL: Final = """
import dthreading, dthreading.queue
dthreading.Dict(name="stock")["bolts"] = 7
for job in range(3):
    dthreading.queue.Queue(name="jobs").put(job)
"""

MAKE_FAULTY: Final = """
import dthreading
dthreading.Event(name="faulty").set()
"""

CAUSE_SNAPSHOT: Final = """
import dthreading
dthreading.Dict(name="scratch")["value"] = bytes(200_000)
"""

READ: Final = """
import dthreading, dthreading.queue
print(dict(dthreading.Dict(name="stock")), dthreading.queue.Queue(name="jobs").qsize())
"""

FILLED: Final = "{'bolts': 7} 3"
"""What `READ` prints after `FILL`."""


def python_with(source: str, folder: Path) -> Path:
    """Makes an environment like ours in which every start of Python runs `source`, and returns its interpreter.

    PYTHONPATH would not do, since the embedded replica does not inherit it.
    """
    venv.create(folder, symlinks=True)
    (packages,) = folder.glob("lib/*/site-packages")
    (packages / "ours.pth").write_text("\n".join([str(ROOT), *site.getsitepackages(), "import planted", ""]))
    (packages / "planted.py").write_text(source + EARLY_SNAPSHOTS)
    return folder / "bin" / "python"


class BuggyHost:
    """A host on which every process has one of `BUGS`."""

    def __init__(self, host: Host, bug: str) -> None:
        self.host = host
        self.bug = bug
        host.python = str(python_with(BUGS[bug], host.home.parent / "environment"))
        host.environment["DTHREADING_LEASE"] = "120"

    def program(self, source: str, servers: str = "") -> str:
        """Runs a program that must succeed, and returns its last line."""
        result = self.host.run(self.host.python, "-c", source, servers=servers)
        assert result.code == 0, result.output
        return result.output.rstrip().rpartition("\n")[2]

    @contextlib.contextmanager
    def running(self, source: str, servers: str = "") -> Iterator[subprocess.Popen[str]]:
        """Runs a program whose calls may never be answered."""
        environment = self.host.environment | ({"DTHREADING_SERVERS": servers} if servers else {})
        command = [self.host.python, "-c", source]
        with subprocess.Popen(command, cwd=self.host.home, env=environment, stderr=subprocess.PIPE, text=True) as child:
            try:
                yield child
            finally:
                child.kill()

    def break_state(self, replicas: list[Server], servers: str) -> None:
        """Fills the group, and then gives it a state on which no replica can start. They may still run."""
        self.program(FILL, servers)
        with self.running(MAKE_FAULTY + CAUSE_SNAPSHOT, servers) as program:
            if self.bug == "load":
                assert program.wait(PATIENCE_S) == 0
                until(lambda: all("is durable" in replica.log.read_text() for replica in replicas))
            else:
                until(lambda: any(replica.process.poll() is not None for replica in replicas))

    def follow_cure(self, refusal: str) -> str:
        """Runs the command of a refusal as it is printed, and returns its report, which must name only the fault."""
        report = self.host.run_cure(refusal)
        assert_names_only_the_fault(report)
        return report


def refusal_of(replica: Server) -> str:
    """Waits until the replica has exited, and returns its last line, which must name the bug."""
    assert replica.process.wait(PATIENCE_S) != 0
    log = replica.log.read_text()
    assert "Traceback" not in log, log
    assert REFUSAL in log.splitlines()[-1], log
    return log.splitlines()[-1]


def assert_names_only_the_fault(report: str) -> None:
    losses = re.findall(r"^lost to a bug.*", report, re.MULTILINE)
    assert len(losses) == 1, report
    (loss,) = losses
    assert "Event 'faulty' in namespace 'damage'" in loss
    assert "KeyError('planted')" in loss
    assert "whatever was done" not in report
