# SPDX-License-Identifier: Apache-2.0
"""The permits of a private semaphore stay taken when their process exits normally, and return when it dies."""

import pytest

from dthreading.wire.messages import Close, Lifetime, exit_note
from replicas.machine.core import Machine
from replicas.machine.session_commands import commands_for_exit
from tests.replicas.machine.harness import PARKED, Bench, Client, Handle, bench_of


def spaces_of(client: Client, lifetime: int = Lifetime.PRIVATE) -> Handle:
    return client.attach("Semaphore", "spaces", 2, lifetime=lifetime)


def exit_normally(bench: Bench, client: Client) -> None:
    for command in commands_for_exit(bench.machine, client.id):
        bench.do(command)


@pytest.mark.parametrize(("lifetime", "free"), [(Lifetime.PRIVATE, 1), (Lifetime.AUTOMATIC, 2), (Lifetime.NAMED, 2)])
def test_exit_leaves_only_private_permits_taken(
    bench: Bench, ann: Client, bob: Client, lifetime: int, free: int
) -> None:
    spaces = spaces_of(bob, lifetime)
    spaces_of(ann, lifetime).acquire(True)
    exit_normally(bench, ann)
    assert spaces.value() == free


def test_permits_of_a_dead_process_return_although_another_has_exited(bench: Bench, ann: Client, bob: Client) -> None:
    spaces = spaces_of(bench.open())
    for client in ann, bob:
        spaces_of(client).acquire(True)
    exit_normally(bench, ann)
    waiting = spaces.parked("acquire", True)
    bench.expire(bob)
    assert (waiting.outcome(), spaces.value()) == (True, 0)


def test_permits_return_if_a_session_is_closed_without_an_exit(ann: Client, bob: Client) -> None:
    """A client closes a session whose lease has run out, and then regards its permits as lost."""
    spaces = spaces_of(bob)
    spaces_of(ann).acquire(True)
    ann.close()
    assert spaces.value() == 2


def test_semaphore_with_permits_of_an_exited_process_is_not_kept(bench: Bench, ann: Client, bob: Client) -> None:
    """A keeper would admit as many threads as the limit allows."""
    spaces = spaces_of(bob)
    spaces_of(ann).acquire(True)
    exit_normally(bench, ann)
    assert spaces.keep(7) is False
    assert Machine.restore([bench.machine.dump()]).registry.objects["n", "spaces"].available == 1


def test_waiter_does_not_wait_for_the_holders_alone_after_an_exit(bench: Bench, ann: Client, bob: Client) -> None:
    """Otherwise a producer that waits for a consumer would be reported as deadlocked."""
    spaces = spaces_of(bob)
    spaces.acquire(True)
    spaces_of(ann).acquire(True)
    exit_normally(bench, ann)
    assert spaces.parked("acquire", True).outcome() is PARKED
    semaphore = bench.object("spaces")
    assert not semaphore.blockers(next(iter(semaphore.waiting))).takers


def test_exit_without_private_permits_logs_no_note(bench: Bench, ann: Client) -> None:
    spaces_of(ann, Lifetime.NAMED).acquire(True)
    assert commands_for_exit(bench.machine, ann.id) == (Close(ann.id),)


def test_version_11_ignores_the_note() -> None:
    bench = bench_of(11)
    ann, spaces = bench.open(), spaces_of(bench.open())
    spaces_of(ann).acquire(True)
    bench.do(exit_note(ann.id))
    ann.close()
    assert spaces.value() == 2
