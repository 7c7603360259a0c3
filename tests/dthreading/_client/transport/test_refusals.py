# SPDX-License-Identifier: Apache-2.0
"""What the client adds to the group's refusals."""

from typing import Any

import pytest

from dthreading._client.session.calls import Target
from dthreading._client.transport.life_cycle import explained
from dthreading._system.advice import quoted
from dthreading.errors import ObjectGone, ObjectMismatch, from_wire
from dthreading.wire.identifiers import TEMPORARY
from dthreading.wire.messages import Lifetime
from replicas.objects.registry import GONE
from tests.cluster import Cluster
from tests.command_runner import run


def target(kind: str, *arguments: Any) -> Target:
    return Target("shop", "jobs", kind, arguments, 0)


def test_object_gone_gets_name_of_object() -> None:
    error = explained(ObjectGone(GONE.message), target("Lock"), "acquire")
    assert (type(error), str(error)) == (ObjectGone, "Lock 'jobs' was deleted")


@pytest.mark.parametrize(
    ("refusal", "arguments"),
    [
        (from_wire("type", "no such operation"), (0, False)),
        (from_wire("type", "no priority", (4,)), (0, False, 3)),
        (from_wire("full", ""), (1, False, 3)),
        (ObjectGone("'jobs' was deleted"), (0, False)),
    ],
    ids=["no max_deliveries", "current group", "other error", "named already"],
)
def test_other_refusal_is_unchanged(refusal: Exception, arguments: tuple[Any, ...]) -> None:
    assert explained(refusal, target("Queue", *arguments), "put") is refusal


@pytest.mark.parametrize(("kind", "code"), [("Queue", "shutdown"), ("Barrier", "broken")])
def test_ended_named_object_says_how_to_clear_it(kind: str, code: str) -> None:
    refusal = from_wire(code, "")
    error = explained(refusal, Target("shop", "my jobs", kind, (2,), Lifetime.NAMED), "put")
    assert type(error) is type(refusal)
    assert f"`dthreading delete {quoted('my jobs')} --namespace " in str(error)
    assert explained(refusal, Target("shop", "jobs", kind, (2,), Lifetime.AUTOMATIC), "put") is refusal


@pytest.mark.parametrize(("lifetime", "flags"), [(Lifetime.NAMED, 0), (Lifetime.AUTOMATIC, TEMPORARY)])
def test_mismatch_of_a_given_name_says_how_to_clear_it(lifetime: Lifetime, flags: int) -> None:
    barrier = Target("shop", "start", "Barrier", (2,), lifetime)
    barrier.flags = flags
    error = explained(from_wire("mismatch", "Barrier 'start' has parties=3, not 2"), barrier, "wait")
    assert type(error) is ObjectMismatch
    assert str(error).startswith("Barrier 'start' has parties=3, not 2. If an earlier run made it")
    assert "`dthreading delete start --namespace " in str(error)


@pytest.mark.parametrize(
    ("message", "lifetime"),
    [
        ("has maxsize=1, not 2: the new value takes effect when no process uses the old one", Lifetime.NAMED),
        ("'q.failed' in namespace 'shop' cannot name both this Lock and the failed items of 'q'", Lifetime.NAMED),
        ("'q' in namespace 'shop' is a Lock(), not a Queue()", Lifetime.AUTOMATIC),
    ],
)
def test_mismatch_that_a_deletion_would_not_cure_is_unchanged(message: str, lifetime: Lifetime) -> None:
    refusal = from_wire("mismatch", message)
    assert explained(refusal, Target("shop", "q", "Queue", (2,), lifetime), "put") is refusal


def test_words_in_the_name_of_an_object_do_not_change_the_advice() -> None:
    event = Target("shop", "game is over", "Event", (), Lifetime.NAMED)
    refusal = from_wire("mismatch", "'game is over' in namespace 'shop' is a Lock(), not an Event()")
    assert "If an earlier run made it" in str(explained(refusal, event, "set"))


def test_broken_barrier_names_its_causes_and_blames_no_earlier_run() -> None:
    error = explained(from_wire("broken", ""), Target("shop", "step", "Barrier", (2,), Lifetime.NAMED), "wait")
    assert "a party timed out, failed or lost its process" in str(error)
    assert "earlier run" not in str(error)


def test_retry_after_shutdown_does_not_suggest_deleting_the_failed_items() -> None:
    refusal = from_wire("shutdown", "")
    error = explained(refusal, Target("shop", "jobs", "Queue", (0, False, 3), Lifetime.NAMED), "retry_failed")
    assert type(error) is type(refusal)
    assert str(error) == "Queue 'jobs' was shut down, so its failed items stay in 'jobs.failed'"


@pytest.mark.parametrize(("kind", "code"), [("Queue", "shutdown"), ("Barrier", "broken")])
def test_ended_temporary_object_says_how_long_its_run_lasts(kind: str, code: str) -> None:
    refusal, temporary = from_wire(code, ""), Target("shop", "jobs", kind, (2,), Lifetime.AUTOMATIC)
    temporary.flags = TEMPORARY
    error = explained(refusal, temporary, "put")
    assert type(error) is type(refusal)
    assert f"{kind} 'jobs'" in str(error)
    assert "while any process uses it" in str(error)


def test_lost_tasks_name_the_cures_and_keep_their_count() -> None:
    error: Any = explained(from_wire("tasks_lost", "2 tasks are lost", (2,)), target("Queue", 0, False), "join")
    assert str(error).startswith("2 tasks are lost. A sentinel that stops a worker needs its task_done() too")
    assert "with task(), or make the queue with redeliver=True" in str(error)
    assert error.count == 2


def test_barrier_that_times_out_in_outage_does_not_advise_deleting_it() -> None:
    """The traceback goes to standard output, since the warning about the outage may come at any moment."""
    program = (
        "import dthreading, sys, traceback;"
        " sys.excepthook = lambda *error: traceback.print_exception(*error, file=sys.stdout);"
        " dthreading.Barrier(2, name='b').wait(0.1)"
    )
    with Cluster(1, memory=True) as cluster:
        cluster.nodes[0].kill()
        done = run(["-c", program], cluster.client_environment())
    assert done.stdout.splitlines()[-1] == "threading.BrokenBarrierError"
