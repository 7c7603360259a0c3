# SPDX-License-Identifier: Apache-2.0
"""Clients on macOS and Windows, as far as `fake_platform/` can imitate those systems on Linux.

Replicas and the embedded group on those systems are tested in tests/system/laptops.
"""

from pathlib import Path

import pytest

from tests.system.programs import Group, Programs

PLAYED = Path(__file__).with_name("fake_platform")
NOTHING = {
    "DTHREADING_SERVERS": None,
    "DTHREADING_SECRET_FILE": None,
    "DTHREADING_NAMESPACE": None,
    "DTHREADING_EMBEDDED": "0",
}
"""No servers, and no embedded group either."""
ADVICE = "no servers are set"


@pytest.fixture(params=["macOS", "Windows"])
def system(request: pytest.FixtureRequest, start: Programs, tmp_path: Path) -> str:
    """Make this test's programs imitate that system."""
    start.environment.update(
        PYTHONPATH=str(PLAYED), PLAYED_SYSTEM=request.param, HOME=str(tmp_path), DTHREADING_NAMING="auto"
    )
    if request.param == "Windows":
        start.environment["USERNAME"] = "user"  # which `getpass` reads there
    return request.param


on_a_mac = pytest.mark.parametrize("system", ["macOS"], indirect=True)


def test_private_objects_work_and_shared_ones_raise_without_group(system: str, start: Programs) -> None:
    program = start(
        """
        import pickle
        shared = threading.Lock()
        def main():
            lock, line, barrier = threading.RLock(), queue.Queue(), threading.Barrier(2)
            threading.Thread(target=lambda: line.put(barrier.wait())).start()
            say(barrier.wait() + line.get())
            for needs_a_group in (shared.acquire, queue.Queue(name="jobs").qsize, lambda: pickle.dumps(line)):
                try:
                    needs_a_group()
                except threading.WrongGroup as error:
                    say(error)
            with lock:
                line.put("still here")
            say(line.get())
        main()
    """,
        **NOTHING,
    )
    program.hears("1")
    for _ in range(3):
        assert program.hears().startswith(ADVICE)
    program.ends(says=("still here",))


@on_a_mac
def test_fork_without_group_gives_each_process_own_locks(system: str, start: Programs) -> None:
    program = start(
        """
        def main():
            free, held, event = threading.Lock(), threading.Lock(), threading.Event()
            with held:
                child = os.fork()
            if child:
                os.wait()
            with free, held:
                say(event.is_set())
                event.set()
        main()
    """,
        **NOTHING,
    )
    program.ends(says=("False", "False"), complains=ADVICE)


def test_client_waits_for_lock_and_shares_private_object(system: str, group: Group, start: Programs) -> None:
    holder = start("lock = threading.Lock(name='orders')\nwith lock:\n    say(lock.fence > 0)\n    told()", script="a")
    holder.hears("True")
    program = start(
        """
        import copy
        def main():
            with threading.Lock(name="orders"):
                line = queue.Queue()
                line.put(b"\\r\\n" * 200_000)
                say(len(copy.copy(line).get()))
        main()
    """
    )
    group.until_waiting("orders", 1)
    holder.tell()
    holder.ends()
    program.ends(says=("400000",))


def test_client_keeps_lock_when_leader_dies(system: str, group: Group, start: Programs) -> None:
    program = start("lock = threading.Lock(name='orders')\nwith lock:\n    say('in')\n    told()\nsay(lock.locked())")
    program.hears("in")
    group.cluster.leader().kill()
    program.tell()
    program.ends(says=("False",), complains=None)


def test_lost_lease_interrupts_main_thread(system: str, group: Group, start: Programs) -> None:
    """The main thread is waiting for the group at the time."""
    program = start(
        """
        threading.configure(on_lost="interrupt", lease=2)
        try:
            threading.Lock(name="orders").acquire()
            threading.Event(name="never").wait()
        except (KeyboardInterrupt, threading.LockLost) as error:
            say(type(error).__name__)
    """
    )
    group.until_waiting("never", 1)
    program.stop()
    start("say(threading.Lock(name='orders').acquire())", script="other").ends(says=("True",))
    program.go_on()
    program.ends(says=("KeyboardInterrupt",), complains=None)


def test_commands_work_on_other_platforms(system: str, start: Programs, tmp_path: Path) -> None:
    for words in (["locks"], ["secret", str(tmp_path / "new" / "secret")], ["backup", str(tmp_path / "b")]):
        command = start.run(["-m", "dthreading.commands", *words])
        assert command.process.wait() == 0, command.complaints()
    start.run(["-m", "dthreading.commands", "locks"], **NOTHING).ends(2, complains=ADVICE)


@pytest.mark.parametrize("system", ["Windows"], indirect=True)
def test_unix_socket_address_is_refused_on_windows(system: str, start: Programs) -> None:
    program = start("threading.Lock(name='orders').locked()", DTHREADING_SERVERS="unix:/run/x", DTHREADING_LEASE=1)
    program.ends(1, complains="this system has no Unix sockets")


@on_a_mac
def test_lease_expires_across_macos_sleep(system: str, start: Programs) -> None:
    """`time.monotonic` stopped during the sleep, and the group has not been heard from since."""
    program = start.run(
        [
            "-c",
            """if True:
            import os, time
            awake, slept = time.clock_gettime, [0]
            time.clock_gettime = lambda clock: awake(clock) + slept[0]
            time.__spec__ = None  # or the client would load the real module again
            import dthreading
            from dthreading._client.transport import runtime
            lock = dthreading.Lock(name="orders")
            lock.acquire()
            before = runtime.client()._clock()
            slept[0] = 3600
            print(runtime.client()._clock() - before >= 3600, flush=True)
            os._exit(0)
            """,
        ]
    )
    program.ends(says=("True",), complains=None)
