# SPDX-License-Identifier: Apache-2.0
"""`dthreading.delete` in a real process: at its exit, in an outage, and when it is interrupted."""

import shutil
from pathlib import Path

from tests.cluster import Cluster
from tests.system.programs import Group, Programs

ROOT = Path(__file__).resolve().parents[3]

JANITOR = """
    while told() == "go":
        try:
            say(threading.delete("jobs"))
        except threading.GroupUnreachable:
            say("unreachable")
"""


def test_first_deletion_works_in_finalizer_at_interpreter_shutdown(group: Group, start: Programs) -> None:
    start("queue.Queue(name='jobs').put(1)").ends()
    (start.folder / "cleanup.py").write_text(
        "import dthreading\n"
        "class Cleanup:\n"
        "    def __del__(self, delete=dthreading.delete):\n"
        "        delete('jobs')\n"
        "cleanup = Cleanup()\n"
    )
    start.run(["cleanup.py"]).ends()
    assert not group.row("jobs")


def test_process_that_only_deletes_goes_on_with_a_new_group(tmp_path: Path) -> None:
    with Cluster(1) as cluster, Programs(cluster.client_environment(), tmp_path) as start:
        (node,) = cluster.nodes
        janitor = start(JANITOR)
        janitor.tell()
        janitor.hears("False")
        node.kill()
        janitor.tell()
        janitor.hears("unreachable")
        shutil.rmtree(node.data)
        node.start()
        janitor.tell()
        janitor.hears("False")
        janitor.tell("stop")
        janitor.ends(complains=None)  # its client logs that the group has changed


def test_deletion_whose_session_ends_raises_both_errors_and_spares_the_next_object(tmp_path: Path) -> None:
    source = """
        say(threading.delete("jobs"))
        told()
        try:
            threading.delete("jobs")
        except threading.OutcomeUnknown as error:
            say(isinstance(error, threading.GroupUnreachable))
        jobs = queue.Queue(name="jobs")
        jobs.put("next")
        told()
        say(jobs.get_nowait())
    """
    with Cluster(1) as cluster, Programs(cluster.client_environment(), tmp_path) as start:
        (node,) = cluster.nodes
        program = start(source, DTHREADING_LEASE=3)
        program.hears("False")
        cluster.pause(node)
        program.tell()
        program.hears("True")
        cluster.resume(node)
        cluster.until(lambda: node.ask("locks", "jobs") and node.ask("status")["sessions"] == 1)
        program.tell()
        program.ends(says=("next",), complains=None)  # its client logs the loss of the session


def test_deletion_interrupted_at_any_place_spares_the_next_object(start: Programs) -> None:
    source = """
        import itertools
        from tests.system.situations.interrupts import Interrupt

        threading.delete("jobs")  # loads the modules
        for step in itertools.count(1):
            name = f"jobs {step}"
            interrupt = Interrupt(KeyboardInterrupt, step, set())
            interrupt.call(threading.delete, name)
            if interrupt.left > 0:
                break
            assert interrupt.raised[:1] == [KeyboardInterrupt] or interrupt.is_discarded, interrupt
            jobs = queue.Queue(name=name)
            jobs.put("next")
            assert jobs.qsize() == 1, interrupt
            assert threading.delete(name), interrupt
        assert step > 50, "too few places were interrupted"
    """
    start(source, PYTHONPATH=ROOT).ends()
