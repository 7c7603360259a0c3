# SPDX-License-Identifier: Apache-2.0
"""An executor whose submitter and workers are on different machines, which are cut off in turn."""

from dthreading.testing.machines import Machines
from tests.system.machines.group import OperatedGroup

JOBS = """
import pathlib, socket, time
from dthreading.futures import Executor

def where():
    print("started", flush=True)
    while not pathlib.Path(__file__).with_name("go").exists():
        time.sleep(0.01)
    return socket.gethostname()
"""

SUBMITTER = """
import dthreading, jobs
dthreading.configure(on_lost=lambda *_: print("session lost", flush=True))
dthreading.Lock(name="to notice the loss").acquire()
with jobs.Executor(0, name="pool") as pool:
    print("first on", pool.submit(jobs.where).result(), flush=True)
    input()
    print("second on", pool.submit(jobs.where).result(), flush=True)
    print(pool.submit(int, "x").exception().__cause__)
"""


def test_call_survives_partitions_of_worker_and_submitter(machines: Machines) -> None:
    group = OperatedGroup(machines)
    group.start()
    home, one, two = (group.client(name) for name in ("home", "one", "two"))
    for machine in (home, one, two):
        (machine.folder / "jobs.py").write_text(JOBS)
        machine.environment["DTHREADING_LEASE"] = "5"
    program = home.start("python", "-c", SUBMITTER)
    first = one.start("dthreading", "worker", "pool")
    first.wait_for("started")

    one.cut()
    (one.folder / "go").touch()
    second = two.start("dthreading", "worker", "pool")
    second.wait_for("started")

    home.cut()
    (two.folder / "go").touch()
    assert second.stop() == 0
    program.wait_for("session lost")
    home.mend()
    program.wait_for("first on two")

    one.mend()
    program.send()
    program.wait_for("second on one")
    program.wait_for("on one, in process")
    program.check()
