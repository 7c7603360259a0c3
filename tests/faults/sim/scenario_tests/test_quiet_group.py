# SPDX-License-Identifier: Apache-2.0
"""No call and no wake-up waits for a heartbeat, at whichever replica its client is."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import product
from operator import attrgetter, methodcaller
from typing import Any, NamedTuple

import pytest

import dthreading
from dthreading import queue
from dthreading.coordination import follow
from dthreading.objects import named, ready, reset, within
from replicas.objects import KINDS
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.scenarios.quiet_group import QuietGroup

PROMPT_S = 0.25
"""Enough for a few simulated syncs, and for the short delays with which calls share a packet or a sync."""
DUE_S = 0.5
"""The length of timeouts and delays."""

Pause = Callable[[], None]


class WakeUp(NamedTuple):
    """One process waits at an object, and another ends that wait. Each makes its own proxy from the object's name."""

    make: Callable[[str], Any]
    cause: Callable[[Any, Pause], object]
    """Calls the pause once. The wait begins meanwhile, and must end `due_s` after the pause."""
    wait: Callable[[Any], object]
    due_s: float = 0.0


def kind(cls: Callable[..., Any], *arguments: Any, **options: Any) -> Callable[[str], Any]:
    return lambda name: cls(*arguments, name=name, **options)


def instance(cls: type, *arguments: Any) -> Callable[[str], Any]:
    return lambda name: named(name, cls, *arguments)


def calls(act: Callable[[Any], object], *, before: Callable[[Any], object] = id) -> Callable[[Any, Pause], object]:
    return lambda shared, pause: (before(shared), pause(), act(shared))


def holds(manager_of: Callable[[Any], Any]) -> Callable[[Any, Pause], None]:
    def cause(shared: Any, pause: Pause) -> None:
        with manager_of(shared):
            pause()

    return cause


def enters(manager_of: Callable[[Any], Any]) -> Callable[[Any], None]:
    return lambda shared: holds(manager_of)(shared, lambda: None)


def raises(error: type[Exception], function: Callable[[Any], object]) -> Callable[[Any], None]:
    def call(shared: Any) -> None:
        with pytest.raises(error):
            function(shared)

    return call


def itself(shared: Any) -> Any:
    return shared


def notify(condition: Any) -> None:
    with condition:
        condition.notify()


def wait_for_notify(condition: Any) -> None:
    with condition:
        condition.wait()


def task_of_new_job(jobs: Any) -> Any:
    jobs.put(1)
    return jobs.task()


def fail_task(jobs: Any, pause: Pause) -> None:
    with suppress(KeyError), task_of_new_job(jobs):
        pause()
        raise KeyError


def put_in_transaction(jobs: Any) -> None:
    with dthreading.Transaction() as transaction:
        transaction.put(jobs, 1)


def follows(source_of: Callable[[Any], Any]) -> Callable[[Any], None]:
    def wait(shared: Any) -> None:
        states = follow(source_of(shared))
        next(states)
        next(states)
        states.close()

    return wait


acquire, release, wait, get, join, take = map(methodcaller, ("acquire", "release", "wait", "get", "join", "take"))
put, task = methodcaller("put", 1), methodcaller("task")
reader, writer = attrgetter("reader"), attrgetter("writer")

WAKE_UPS = {
    "Lock": WakeUp(kind(dthreading.Lock), holds(itself), enters(itself)),
    "RLock": WakeUp(kind(dthreading.RLock), holds(itself), enters(itself)),
    "Semaphore": WakeUp(kind(dthreading.Semaphore), holds(itself), enters(itself)),
    "Semaphore, signal": WakeUp(kind(dthreading.Semaphore, 0, owned=False), calls(release), acquire),
    "Semaphore, resize": WakeUp(
        kind(dthreading.Semaphore), calls(methodcaller("resize", 2), before=acquire), enters(itself)
    ),
    "BoundedSemaphore": WakeUp(kind(dthreading.BoundedSemaphore), holds(itself), enters(itself)),
    "ReadWriteLock, reader": WakeUp(kind(dthreading.ReadWriteLock), holds(writer), enters(reader)),
    "ReadWriteLock, writer": WakeUp(kind(dthreading.ReadWriteLock), holds(reader), enters(writer)),
    "Condition": WakeUp(kind(dthreading.Condition), calls(notify), wait_for_notify),
    "Event": WakeUp(kind(dthreading.Event), calls(methodcaller("set")), wait),
    "Barrier": WakeUp(kind(dthreading.Barrier, 2), calls(wait), wait),
    "Barrier, action": WakeUp(kind(dthreading.Barrier, 2, action=int), calls(wait), wait),
    "Barrier, abort": WakeUp(
        kind(dthreading.Barrier, 2), calls(methodcaller("abort")), raises(dthreading.BrokenBarrierError, wait)
    ),
    "Queue": WakeUp(kind(queue.Queue), calls(put), enters(task)),
    "Queue, full": WakeUp(kind(queue.Queue, 1), calls(get, before=put), put),
    "Queue, join": WakeUp(kind(queue.Queue), holds(task_of_new_job), join),
    "Queue, shutdown": WakeUp(kind(queue.Queue), calls(methodcaller("shutdown")), raises(queue.ShutDown, get)),
    "Queue, transaction": WakeUp(kind(queue.Queue), calls(put_in_transaction), get),
    "Queue, delay": WakeUp(kind(queue.Queue), calls(methodcaller("put", 1, delay=DUE_S)), get, DUE_S),
    "Queue, failed task": WakeUp(kind(queue.Queue), fail_task, enters(task)),
    "Queue, retry": WakeUp(kind(queue.Queue, retry_delay=DUE_S, retry_delay_max=DUE_S), fail_task, enters(task), DUE_S),
    "LifoQueue": WakeUp(kind(queue.LifoQueue), calls(put), get),
    "PriorityQueue": WakeUp(kind(queue.PriorityQueue), calls(put), get),
    "SimpleQueue": WakeUp(kind(queue.SimpleQueue), calls(put), get),
    "Dict": WakeUp(kind(dthreading.Dict), calls(methodcaller("set", "k", 1)), methodcaller("wait_for", "k")),
    "Dict, expiry": WakeUp(
        kind(dthreading.Dict),
        calls(methodcaller("touch", "k", DUE_S), before=methodcaller("set", "k", 1)),
        follows(itself),
        DUE_S,
    ),
    "List": WakeUp(kind(dthreading.List), calls(methodcaller("append", 1)), methodcaller("wait_for", len)),
    "Value": WakeUp(kind(dthreading.Value, "i", 0), calls(methodcaller("set", 1)), methodcaller("wait_for", bool)),
    "Object, guard": WakeUp(instance(ready.Stack), calls(methodcaller("push", 1)), methodcaller("pop")),
    "Object, follow": WakeUp(instance(ready.Counter), calls(methodcaller("add")), follows(attrgetter("value"))),
    "Object, election": WakeUp(
        instance(ready.Election), holds(methodcaller("leading")), enters(methodcaller("leading"))
    ),
    "Object, timer": WakeUp(
        instance(ready.RateLimiter, 1, 60),
        calls(methodcaller("resize", 1, 3 * PROMPT_S + DUE_S), before=take),
        take,
        DUE_S,
    ),
}
"""By the kind of object, and then the case."""

CALLS: dict[str, Callable[[str], object]] = {
    "Event, read": lambda name: dthreading.Event(name=name).is_set(),
    "Dict, write": lambda name: dthreading.Dict(name=name).set("k", 1),
    "Value, change": lambda name: dthreading.Value("i", 0, name=name).change(lambda number: number + 1),
    "Set, write": lambda name: dthreading.Set(name=name).add(1),
    "Array, write": lambda name: dthreading.Array("i", 1, name=name).__setitem__(0, 1),
    "Namespace, write": lambda name: setattr(dthreading.Namespace(name=name), "x", 1),
    "Lock, refusal": lambda name: raises(RuntimeError, release)(dthreading.Lock(name=name)),
    "Queue, task and join": lambda name: (enters(task_of_new_job)(jobs := queue.Queue(name=name)), jobs.join()),
    "Object, method": lambda name: named(name, ready.Counter).add(),
    "Object, read": lambda name: named(name, ready.Counter).value(),
    "Object, error": lambda name: raises(ValueError, methodcaller("spend", -1))(named(name, ready.RateLimiter, 1)),
    "Object, reset": lambda name: reset(named(name, ready.Counter)),
    "Event, timeout": lambda name: dthreading.Event(name=name).wait(PROMPT_S / 4),
    "Object, timeout": lambda name: raises(TimeoutError, partial(within, PROMPT_S / 4))(named(name, ready.Stack).pop),
}


def is_prompt_wake_up(group: QuietGroup, name: str, causer: Process, waiter: Process) -> bool:
    make, cause, wait_at, due_s = WAKE_UPS[name]
    pause_ends_s = group.now_s + 3 * PROMPT_S

    def pause() -> None:
        causer.sleep(max(0, pause_ends_s - group.now_s))

    caused = group.start_thread(causer, lambda: cause(make(name), pause))
    group.pass_s(PROMPT_S)
    woken = group.start_thread(waiter, lambda: wait_at(make(name)))
    group.pass_s(PROMPT_S)
    assert not woken, f"{name} has not waited"
    group.pass_s(pause_ends_s - group.now_s + due_s + PROMPT_S)
    return bool(caused and woken)


def is_prompt_call(group: QuietGroup, name: str, caller: Process) -> bool:
    ended = group.start_thread(caller, partial(CALLS[name], name))
    group.pass_s(PROMPT_S)
    return bool(ended)


def check_all(group: QuietGroup, causer: Process, waiter: Process) -> None:
    slow = [name for name in WAKE_UPS if not is_prompt_wake_up(group, name, causer, waiter)]
    slow += [name for name in CALLS if not is_prompt_call(group, name, waiter)]
    assert slow == []


def connect(group: QuietGroup, process: Process) -> None:
    assert is_prompt_call(group, "Dict, write", process)


def test_each_kind_of_object_is_tried() -> None:
    assert {name.partition(",")[0] for name in (*WAKE_UPS, *CALLS)} == set(KINDS)


@pytest.mark.parametrize(("causer_at", "waiter_at"), [*product((0, 1), (0, 1, 2))])
def test_nothing_waits_for_a_heartbeat(causer_at: int, waiter_at: int) -> None:
    """The places are those in `replicas()`, where 0 is the leader."""

    def steps(group: QuietGroup) -> None:
        replicas = group.replicas()
        causer, waiter = group.start_process(replicas[causer_at]), group.start_process(replicas[waiter_at])
        check_all(group, causer, waiter)
        assert (causer.line.replica, waiter.line.replica) == (replicas[causer_at], replicas[waiter_at])

    QuietGroup(steps).run()


def test_nothing_waits_for_a_heartbeat_after_a_change_of_leader() -> None:
    """The new leader has not seen the waiter connect, and gets none of its keepalives."""

    def steps(group: QuietGroup) -> None:
        former, *_ = group.replicas()
        waiter = group.start_process(former)
        connect(group, waiter)
        group.change_leader()
        leader, *_ = group.replicas()
        check_all(group, group.start_process(leader), waiter)
        assert waiter.line.replica == former

    QuietGroup(steps).run()


def test_nothing_waits_for_a_heartbeat_after_a_cut_from_the_leader() -> None:
    """The leader still has the waiter's former connection."""

    def steps(group: QuietGroup) -> None:
        leader, follower, _ = group.replicas()
        waiter = group.start_process(leader)
        connect(group, waiter)
        waiter.line._route.set_members([f"r{follower}"])
        waiter.line.avoid(waiter.now())
        waiter.line.drop(waiter.session, waiter.now(), silently=True)
        connect(group, waiter)
        check_all(group, group.start_process(leader), waiter)
        assert waiter.line.replica == follower
        assert group.hosts[leader].core.clients.is_connected(waiter.session.id)

    QuietGroup(steps).run()
