# SPDX-License-Identifier: Apache-2.0
"""An idle group's state does not grow with the number of programs, test runs and deleted objects that it has seen."""

from pathlib import Path

import pytest

from replicas.daemon.embedded.program_lifetimes import LATEST_CLASSES_SPARED
from tests.system.programs import Programs, temporary_home, unconfigured_environment, until

pytestmark = pytest.mark.deep

ROUNDS = 2

GROWTH_BYTES_MAX = 500
"""From ROUNDS to ten times as many. It allows for longer numbers, but not for 30 bytes that each round leaves."""

VOTES = """
from dthreading.objects import replicated

@replicated
class Votes:
    def __init__(self):
        self.count = 0

    def cast(self):
        self.count += 1
        return self.count
"""

SERVICE = """
    from dthreading._client.transport import runtime
    from dthreading._client.discovery.admin_client import ask_any
    from dthreading.objects.class_info import ClassInfo
    from votes import Votes

    settings = runtime.bind()
    threading.Lock(name="service").acquire()
    program = ClassInfo(Votes, 1).packed.program.encode()
    for run in range(int(sys.argv[1])):  # as earlier test runs would have done
        namespace = f"{os.getcwd()} (test run 0.{run:010})"
        while not ask_any(settings, "objects.add", (namespace, 1, program, True)).get("done"):
            pass
    say("ready")
    while told():
        say(*sorted(entry["name"] for entry in ask_any(settings, "locks", ("",))))
"""

PROGRAM = """
    from dthreading.coordination import Config, Election, Members, named
    from dthreading.futures import Executor

    unnamed = queue.Queue()

    if __name__ == "__main__":
        me = sys.argv[1]
        unnamed.put(me)
        unnamed.get()
        unnamed.task_done()
        named("nodes", Members).join(me)
        named(f"nodes of {me}", Members).join(me)
        settings = named("settings", Config)
        settings.set(f"address/{me}", me, ephemeral=True)
        settings.set(f"job/{me}", me)
        settings.remove(f"job/{me}")
        with named("planner", Election).leading(me), threading.Lock(name=f"lock {me}"):
            threading.Dict(name=f"dict {me}")["key"] = threading.Lock(private=True)
            queue.Queue(name=f"queue {me}").put(me)
        for name in ("dict", "queue", "nodes of"):
            assert threading.delete(f"{name} {me}")
        with Executor(1, name=f"pool {me}") as pool:
            assert pool.submit(abs, -1).result() == 1
"""

TESTS = """
    import unittest
    from dthreading.objects import named
    from votes import Votes

    class Test(unittest.TestCase):
        def test(self):
            self.assertEqual(named("votes", Votes).cast(), 1)
            queue.Queue(name="jobs").put("left behind")

    unittest.main()
"""


def test_snapshot_after_ten_times_as_many_rounds_is_hardly_larger(tmp_path: Path) -> None:
    backup = tmp_path / "backup"
    (tmp_path / "votes.py").write_text(VOTES)
    with temporary_home() as home, Programs(unconfigured_environment(home, DTHREADING_LEASE="600"), tmp_path) as start:
        service = start(SERVICE, str(LATEST_CLASSES_SPARED), script="service")
        service.hears("ready")

        def objects() -> str:
            service.tell()
            return service.hears()

        def play(rounds: range) -> None:
            for number in rounds:
                start(PROGRAM, f"web{number}").ends()
                start(TESTS, script="test_shop").ends(complains="OK")
            until(lambda: objects() == "nodes planner service settings")

        def size() -> int:
            backup.unlink(missing_ok=True)
            assert start.run(["-m", "dthreading.commands", "backup", str(backup)]).process.wait() == 0
            return backup.stat().st_size

        play(range(ROUNDS))
        before = size()
        play(range(ROUNDS, 10 * ROUNDS))
        until(lambda: size() - before < GROWTH_BYTES_MAX)  # the last run's class makes room within a second
