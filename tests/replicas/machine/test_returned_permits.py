# SPDX-License-Identifier: Apache-2.0
"""The warning for a semaphore whose permits have returned at an exit, and which another process then releases."""

import pytest

from dthreading.wire.kinds.primitives import if_still_taken
from dthreading.wire.messages import Attach, Call, Note
from replicas.machine import sessions
from replicas.machine.core import Machine
from replicas.machine.log_commands import Delete
from tests.replicas.machine.harness import Bench, bench_of


def acquire_and_exit(bench: Bench, name: str) -> None:
    client = bench.open()
    client.attach("Semaphore", name, 2).acquire(True)
    client.close()


def warnings_at_release(bench: Bench, name: str) -> list[str]:
    bench.open().attach("Semaphore", name, 2).release(1)
    return [notice.value for _, notice in bench.machine.effects.warnings]


def test_foreign_release_after_an_exit_warns_once(bench: Bench) -> None:
    acquire_and_exit(bench, "spaces")
    (warning,) = warnings_at_release(bench, "spaces")
    assert "Semaphore 'spaces'" in warning
    assert "owned=False" in warning
    bench.do(Delete("n", "spaces"))  # it has become a counter, which never warns
    assert not warnings_at_release(bench, "spaces")


def test_own_release_after_an_exit_does_not_warn(bench: Bench) -> None:
    acquire_and_exit(bench, "instances")
    semaphore = bench.open().attach("Semaphore", "instances", 2)
    semaphore.acquire(True)
    semaphore.release(1)
    assert not bench.machine.effects.warnings


def test_foreign_release_for_a_running_process_does_not_warn(bench: Bench) -> None:
    bench.open().attach("Semaphore", "spaces", 2).acquire(True)
    assert not warnings_at_release(bench, "spaces")


def test_replica_that_cannot_warn_has_the_same_state_and_digest(bench: Bench) -> None:
    acquire_and_exit(bench, "spaces")
    restored = Bench(Machine.restore([bench.machine.dump()]))
    assert warnings_at_release(bench, "spaces")
    assert not warnings_at_release(restored, "spaces")
    assert restored.machine.dump() == bench.machine.dump()
    assert restored.machine.digest == bench.machine.digest


def test_oldest_name_is_forgotten(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "NAMES_MAX", 2)
    for name in "abac":
        acquire_and_exit(bench, name)
    assert [name for name in "abc" if warnings_at_release(bench, name)] == ["a", "c"]


@pytest.mark.parametrize(("value", "has_exited", "counts"), [(0, False, True), (2, False, False), (0, True, False)])
def test_release_for_an_ended_session_counts_only_if_a_counter_has_kept_its_permits(
    bench: Bench, value: int, has_exited: bool, counts: bool
) -> None:
    former, client = bench.open(), bench.open()
    former.attach("Semaphore", "s", value)
    if has_exited:
        former.close()
    else:
        bench.expire(former)
    session = bench.machine.sessions[client.id]
    release = Call(
        client.id, 0, 1, client.attach("Semaphore", "s", value).number, "release", (1, if_still_taken(former.id)), False
    )
    failing = None if counts else release._replace(arguments=(0,))
    assert bench.machine.returned_permits.refusal_of(release, session, {}) == failing
    in_flight = {9: Attach(client.id, 9, "n", "s", "Semaphore", (value,), 0, True)}
    assert bool(bench.machine.returned_permits.refusal_of(release._replace(handle=9), session, in_flight)) != counts


def test_release_of_an_rlock_is_not_taken_for_one_of_permits(bench: Bench) -> None:
    """Its second argument is a thread's token, which may be negative too."""
    client = bench.open()
    for handle in client.attach("RLock", "lock").number, 9:
        release = Call(client.id, 0, 1, handle, "release", (1, -5), False)
        assert bench.machine.returned_permits.refusal_of(release, bench.machine.sessions[client.id], {}) is None


def test_exit_of_a_locks_holder_causes_no_warning(bench: Bench) -> None:
    client = bench.open()
    client.attach("Lock", "spaces").acquire(True, 1)
    client.close()
    assert not warnings_at_release(bench, "spaces")


def test_release_is_left_to_the_log_if_it_is_unconditional_or_has_no_session(bench: Bench) -> None:
    client = bench.open()
    handle = client.attach("Semaphore", "s", 2).number
    for taken_in, session in (0, bench.machine.sessions[client.id]), (if_still_taken(1), None):
        release = Call(client.id, 0, 1, handle, "release", (1, taken_in), False)
        assert bench.machine.returned_permits.refusal_of(release, session, {}) is None


def test_exit_of_a_keeper_causes_no_warning() -> None:
    """It has all permits, whether or not its threads have acquired any."""
    bench = bench_of()
    keeper = bench.open()
    keeper.attach("Semaphore", "spaces", 2).keep(77)
    keeper.close()
    assert not warnings_at_release(bench, "spaces")


def test_release_for_a_closed_session_counts_if_its_process_goes_on() -> None:
    bench = bench_of()
    former, client = bench.open(), bench.open()
    former.attach("Semaphore", "s", 0)
    bench.do(Note("process", is_outlived=True).about(former.id, "n"))
    former.close()
    handle = client.attach("Semaphore", "s", 0).number
    release = Call(client.id, 0, 1, handle, "release", (1, if_still_taken(former.id)), False)
    assert bench.machine.returned_permits.refusal_of(release, bench.machine.sessions[client.id], {}) is None
