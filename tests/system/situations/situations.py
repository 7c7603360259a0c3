# SPDX-License-Identifier: Apache-2.0
"""The table of situations: what happens to an object, and to which objects that cannot happen."""

import functools
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from unittest import mock

from dthreading._client.containers.base import Container
from dthreading._client.locks.kept import Keepable
from dthreading.objects.class_proxy import Shared
from dthreading.testing import local
from tests.system.situations import (
    bound_methods,
    cancellations,
    connected,
    in_flight,
    interrupts,
    other_holders,
    overlapping_runs,
    pauses,
    pressure,
    processes,
    second_process,
    trials,
    variations,
)
from tests.system.situations.table import Subject, Use, construct


@dataclass(frozen=True)
class Situation:
    """Something that may happen to any object.

    Args:
        name: its name in the ids of tests.
        failures: puts subjects into the situation, and returns the failures of each.
        exempt: returns why it cannot apply to a subject, or "".
        is_batch: whether it needs processes, which all subjects then share.
        why_skipped: returns why this machine cannot run it, or "".

    """

    name: str
    failures: Callable[[list[Subject]], dict[str, list[str]]]
    exempt: Callable[[Subject], str] = lambda _: ""
    is_batch: bool = False
    why_skipped: Callable[[], str] = lambda: ""

    def why_not(self, subject: Subject) -> str:
        """Return why the pair cannot apply, or ""."""
        exempt = subject.row.exempt
        return exempt.get(subject.sharing) or exempt.get(self.name) or self.exempt(subject)


def in_process(check: Callable[[Subject, local.LocalGroup], list[str]]) -> Callable[..., dict[str, list[str]]]:
    """A situation that needs only the group inside the process."""

    def failures(subjects: list[Subject]) -> dict[str, list[str]]:
        with mock.patch.dict(os.environ, DTHREADING_NAMESPACE="table"), local.group() as group:
            found = {str(subject): check(subject, group) for subject in subjects}
            assert not group.faults
        return found

    return failures


def each_use(check: Callable[[Subject, Use], Awaitable[None]]) -> Callable[..., dict[str, list[str]]]:
    return in_process(lambda subject, _: trials.for_each_use(subject, check))


def in_child(name: str, exempt: Callable[[Subject], str] = lambda _: "") -> Situation:
    return Situation(name, functools.partial(processes.in_child, name), exempt, is_batch=True)


def beside_server(name: str, exempt: Callable[[Subject], str]) -> Situation:
    return Situation(name, functools.partial(processes.beside_server, name), exempt, is_batch=True)


def shared_only(subject: Subject) -> str:
    return "a private object has no name" if subject.is_private else ""


def why_no_interrupt(subject: Subject) -> str:
    if subject.row.is_async:
        return "Ctrl-C reaches a task as a cancellation"
    is_in_group = subject.is_private and issubclass(subject.row.cls, Container | Shared)
    if is_in_group and "shared" not in subject.row.exempt:
        return "a private one is in the group too, and runs the very code that is interrupted for a shared one"
    return ""


def interrupt_beside_holder(subject: Subject, group: local.LocalGroup) -> list[str]:
    return other_holders.check_interrupted(other_holders.with_large_item(subject), lambda: group.lose(group.own))


def tasks_only(subject: Subject) -> str:
    return "" if subject.row.is_async else "a thread cannot be cancelled"


def holders_only(subject: Subject) -> str:
    if subject.row.hold is None:
        return "it has no block that holds a lock or permit"
    return "a private object needs no session for its holds" if subject.is_private else ""


def keepable_only(subject: Subject) -> str:
    proxy_class = getattr(subject.row.cls, "_dthreading_proxy", object)
    if subject.is_private or not issubclass(proxy_class, Keepable) or subject.row.make is not construct:
        return "only the shared locks and semaphores of threads are kept"
    return ""


def why_not_unnamed(subject: Subject) -> str:
    if subject.row.make is not construct and not issubclass(subject.row.cls, Shared):
        return "its row decides how it is named"
    return shared_only(subject)


def why_not_in_other_group(subject: Subject) -> str:
    if subject.row.label.endswith(("task_from", ".unnamed")):
        return "its row names an object of the process's own group"
    return shared_only(subject)


def why_not_in_flight(subject: Subject) -> str:
    if subject.is_private and "shared" not in subject.row.exempt:
        return "a private object makes no calls, or the same as a shared one"
    return ""


def stopped(place: in_flight.Place) -> Situation:
    check = functools.partial(in_flight.check_stopped, place)
    return Situation(f"stopped_{place.name.lower()}", in_process(check), why_not_in_flight)


SITUATIONS = [
    Situation("plain", each_use(trials.check_plain)),
    Situation("interrupt", in_process(lambda subject, _: interrupts.check_interrupted(subject)), why_no_interrupt),
    Situation("interrupt_beside_holder", in_process(interrupt_beside_holder), other_holders.why_no_other_holder),
    in_child("interrupt_connected", connected.why_not_connected),
    Situation("cancel", each_use(cancellations.check_cancelled), tasks_only),
    Situation("cancel_in_loop", each_use(cancellations.check_cancelled_in_loop), tasks_only),
    Situation("cancel_swallowed", each_use(cancellations.check_cancellation_swallowed), tasks_only),
    *map(stopped, in_flight.Place),
    Situation("lost_hold", in_process(variations.check_hold_lost), holders_only),
    Situation("subclass", each_use(variations.check_subclass)),
    Situation("pickle", each_use(variations.check_pickled)),
    Situation("bound_before_move", each_use(bound_methods.check_bound_before_move), bound_methods.why_no_move),
    Situation("temporary", each_use(variations.check_temporary), shared_only),
    Situation("unnamed", each_use(variations.check_unnamed), why_not_unnamed),
    Situation("longest_name", in_process(variations.check_longest_name), shared_only),
    *map(in_child, ["gevent", "eventlet", "fork", "spawn", "parent_exited", "main_thread_ended"]),
    in_child("fork_server"),
    in_child("other_group", why_not_in_other_group),
    in_child("kept", keepable_only),
    in_child("owner", overlapping_runs.why_no_owner),
    in_child("kept_out", overlapping_runs.why_no_owner),
    in_child("received_strays", overlapping_runs.why_no_strays),
    beside_server("paused_waiting", second_process.why_no_wait),
    beside_server("pause_before_call", pauses.why_no_pause),
    in_child("exit_after_call", second_process.why_no_exit),
    in_child("exit_behind_uploads", second_process.why_no_early_return),
    Situation("pause", processes.pause, is_batch=True),
    Situation("failover", processes.failover, is_batch=True),
    beside_server("after_deletion", why_not_in_flight),
    Situation("many_large_answers", pressure.many_large_answers, pressure.why_no_transfer, is_batch=True),
    Situation(
        "slow_link", pressure.slow_link, pressure.why_no_transfer, is_batch=True, why_skipped=pressure.why_no_slow_link
    ),
]
