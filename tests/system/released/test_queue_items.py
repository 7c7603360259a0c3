# SPDX-License-Identifier: Apache-2.0
"""Queue items put by current clients, stored on released replicas and read by released clients."""

from pathlib import Path

from tests.cluster import Cluster
from tests.system.programs import Programs
from tests.system.released import revisions
from tests.system.released.revisions import ROOT

COMMON = """
    sys.path.append(os.path.dirname(__file__))
    import signals
    from datetime import date
    from decimal import Decimal
    ordered, fifo = queue.PriorityQueue(name="ordered"), queue.Queue(name="fifo")
    def day(number): return date(2026, 5, number)
"""

TODAY = f"""{COMMON}
    class Task(str): pass
    for item in (2, "x"), (1, day(2), "b"), (1, day(1), "a"), (Decimal("0.1"), "first"):
        ordered.put(item)
    try:
        try:
            {{}}["key"]
        except KeyError as missing:
            raise signals.Refused("no", status=404) from missing
    except signals.Refused as error:
        fifo.put(error)
    fifo.put(signals.STOP)
    fifo.put(Task("c"))
"""

RELEASED = f"""{COMMON}
    class Task(str): pass
    for _ in range(5): say(*ordered.get())
    error = fifo.get()
    say(type(error) is signals.Refused, error, error.status, repr(error.__cause__))
    say(fifo.get() is signals.STOP, type(fifo.get()) is Task)
"""


def test_new_queue_items_are_ordered_and_read_by_old_version(previous_release: Path, tmp_path: Path) -> None:
    (tmp_path / "signals.py").write_text(
        "STOP = object()\n"
        "class Refused(Exception):\n"
        "    def __init__(self, text, *, status):\n"
        "        super().__init__(text)\n"
        "        self.status = status\n"
    )
    cluster = Cluster(1, memory=True)
    cluster.terms.environment |= revisions.environment(previous_release)
    with cluster, Programs(cluster.client_environment(DTHREADING_NAMESPACE="items"), tmp_path) as programs:
        before = f"{COMMON}\n    ordered.put((1, day(3), 'before'))"
        programs(before, script="before", **revisions.environment(previous_release)).ends()
        programs(TODAY, script="program", **revisions.environment(ROOT)).ends()
        reader = programs(RELEASED, script="program", **revisions.environment(previous_release))
        reader.hears("0.1 first", "1 2026-05-01 a", "1 2026-05-02 b", "1 2026-05-03 before", "2 x")
        reader.ends(says=("True no 404 KeyError('key')", "True True"))


def test_new_max_deliveries_is_in_force_beside_a_released_worker(previous_release: Path, tmp_path: Path) -> None:
    worker = """
        import contextlib, dthreading.queue
        jobs, deliveries = dthreading.queue.Queue(name="jobs", max_deliveries=3), 0
        say(jobs.qsize())
        while jobs.failed.empty():
            with contextlib.suppress(KeyError), jobs.task():
                deliveries += 1
                raise KeyError
        say(deliveries)
    """
    new_worker = """
        import contextlib, dthreading.queue
        jobs = dthreading.queue.Queue(name="jobs", max_deliveries=5)
        with contextlib.suppress(dthreading.queue.Empty):
            jobs.get_nowait()
        jobs.put("bad")
    """
    cluster = Cluster(1, memory=True)
    with cluster, Programs(cluster.client_environment(DTHREADING_NAMESPACE="deploy"), tmp_path) as programs:
        old = programs(worker, script="worker", **revisions.environment(previous_release))
        old.hears("0")
        programs(new_worker, script="new_worker", **revisions.environment(ROOT)).ends()
        old.ends(says=("5",))
