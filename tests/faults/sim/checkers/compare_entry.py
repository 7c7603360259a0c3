# SPDX-License-Identifier: Apache-2.0
"""Applies one entry to the replicas' state machine and to the reference, and compares replies and state."""

from collections import Counter
from typing import Any

from dthreading.wire.messages import Reply, Status
from replicas.machine.core import Effects, Machine
from replicas.paxos.values import Entry
from tests.faults.sim.checkers.models.queues import Queue
from tests.faults.sim.checkers.models.reference import Reference, Said, has_pledge

__all__ = ["judged", "replies_of", "same_lines", "shows"]


def judged(reference: Reference, entry: Entry, command: Any, effects: Effects) -> list[Said]:
    """Apply an entry to the reference, check that the machine gave the same replies, and return them."""
    expected = sorted(reference.apply(entry, command), key=_name)
    given = sorted(replies_of(effects), key=_name)
    assert [_name(said) for said in given] == [_name(said) for said in expected], (
        f"slot {entry.slot} is {command}: it should answer {expected}, and answers {given}"
    )
    fences: dict[int, int] = {}  # by pledge: a deferred `holder` reports a grant of the same entry
    for ours, theirs in zip(expected, given, strict=True):
        if has_pledge(ours[4]):
            reference.redeem(ours, theirs[4])
            pairs = [(ours[4], theirs[4])] if type(theirs[4]) is int else zip(ours[4], theirs[4], strict=True)
            for pledge, fence in pairs:
                if has_pledge(pledge):
                    assert fences.setdefault(id(pledge), fence) == fence, f"two fences for one grant: {given}"
            continue
        assert ours[4] == theirs[4], f"slot {entry.slot} is {command}: it should answer {ours}, and answers {theirs}"
    reference.fences_given([*fences.values()])
    assert [*effects.ended] == reference.ended, f"slot {entry.slot}: {effects.ended} end, not {reference.ended}"
    return given


def shows(reference: Reference, machine: Machine) -> None:
    """Check that the visible state of each touched object matches the reference, which detects silent duplicates."""
    if reference.machine_version < 12 <= machine.limits.machine_version:
        for known in reference.objects.values():
            known.programs_keep_arguments()
    reference.machine_version = machine.limits.machine_version  # a simulation may start at any version
    for key in reference.touched:
        model, shown = reference.objects.get(key), machine.registry.objects.get(key)
        assert (model is None) == (shown is None), f"slot {machine.applied}: {key} is {shown}, not {model}"
        if model is not None:
            view = model.shown(shown)
            assert view == model.view(), f"slot {machine.applied}: {key} shows {view}, not {model.view()}"
        if model is not None and model.has_limit and model.goes_by_programs:
            for session, _ in model.programs:
                view, expected = model.shown_to(shown, session), model.view_of(session)
                assert view == expected, f"slot {machine.applied}: {key} shows {view} to {session}, not {expected}"
        if isinstance(model, Queue):
            _same_options(model, shown, machine.applied)
            if model.jobs.is_checked:
                _fences_grow(shown, machine.applied)


def _fences_grow(shown: Any, slot: int) -> None:
    """Check that a later delivery to a block has a higher fence."""
    deliveries = [pair for taker in shown.contents.deliveries.takers.values() for pair in taker.items.items()]
    fences = [0, *[delivery.fence for _, delivery in sorted(deliveries) if delivery.is_block]]
    assert fences == sorted(set(fences)), f"slot {slot}: the blocks have the fences {fences[1:]}"


def _same_options(model: Queue, shown: Any, slot: int) -> None:
    """Check a queue's options, and those that it keeps for its failed items. Answers would reveal them only rarely."""
    assert shown.arguments == model.arguments, f"slot {slot}: {model.key} has {shown.arguments}, not {model.arguments}"
    _kind, kept = shown.contents.origin or ("", ())
    assert kept == model.failed_under, f"slot {slot}: {model.key} keeps the options {kept}, not {model.failed_under}"


def same_lines(reference: Reference, machine: Machine) -> None:
    """Check that the machine and the reference have the same objects, with the same numbers of waiters."""
    objects = machine.registry.objects
    assert set(objects) == set(reference.objects), (set(objects), set(reference.objects))
    for key, model in reference.objects.items():
        waiting = Counter(len(queue) for queue in objects[key].queues if queue)
        assert waiting == Counter(len(line) for line in model.lines if line), f"{key}: {waiting}"


def replies_of(effects: Effects) -> list[Said]:
    """Return an entry's replies to calls, with only the code of each error."""
    return [
        (session, reply.call_slot, reply.number, int(reply.status), _said(reply))
        for session, reply in effects.replies
        if type(reply) is Reply
    ]


def _said(reply: Reply) -> Any:
    return reply.value[0] if reply.status == Status.ERROR else reply.value


def _name(said: Said) -> tuple[int, int, int, int]:
    return said[:4]
