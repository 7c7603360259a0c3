# SPDX-License-Identifier: Apache-2.0
"""The owners of unnamed and private objects, and the records of the objects that have ended with them."""

import pytest

from replicas.objects import owners as module
from replicas.objects.base import Refused, Replicated
from replicas.objects.owners import UNUSED_US_MAX, Owners, is_namespace, is_process, process_key, run_key
from tests.replicas.machine.harness import client_of

RUN, PROCESS = run_key("n", "app"), process_key("token")


def event(name: str, *, is_set: bool = True) -> Replicated:
    client = client_of()
    handle = client.attach("Event", name)
    if is_set:
        handle.set()
    return client.bench.object(name)


def test_key_tells_the_kind_of_owner() -> None:
    kinds = [(is_namespace(key), is_process(key)) for key in ("n", RUN, PROCESS)]
    assert kinds == [(True, False), (False, False), (False, True)]


def test_finished_owner_that_gets_a_session_again_never_becomes_overdue() -> None:
    owners = Owners()
    owners.finished[RUN] = 0
    assert owners.has_overdue(UNUSED_US_MAX)
    owners.join(RUN, slot=7)
    assert not owners.has_overdue(UNUSED_US_MAX)


def test_loss_is_recorded_only_for_an_object_that_may_have_had_data() -> None:
    owners, broken = Owners(), event("broken", is_set=False)
    broken.fault = Refused("broken")
    for obj in event("unused", is_set=False), event("set"), broken:
        owners.note_loss(PROCESS, obj, "why")
    assert [name for _, _, name in owners.losses] == ["set", "broken"]


def test_discard_is_recorded_only_for_unnamed_data_of_a_finished_run() -> None:
    owners, temporary, broken = Owners(), event("temporary"), event("broken")
    temporary.is_temporary, broken.fault = True, Refused("broken")
    owners.note_discard(RUN, event("running"), "why")
    owners.finished[RUN] = 0
    for obj in event("unused", is_set=False), event("set"), temporary, broken:
        owners.note_discard(RUN, obj, "why")
    assert list(owners.discards) == [("n", "set")]


def test_only_the_latest_losses_and_discards_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "LOSSES_MAX", 2)
    owners = Owners()
    owners.finished[RUN] = 0
    for obj in map(event, "abac"):
        owners.note_loss(PROCESS, obj, "why")
        owners.note_discard(RUN, obj, "why")
    assert len(owners.losses) == 2
    assert (PROCESS, "n", "c") in owners.losses
    assert list(owners.discards) == [("n", "a"), ("n", "c")]


def test_finished_owner_is_forgotten_with_its_last_object() -> None:
    owners, obj = Owners(), event("set")
    owners.join(RUN, slot=7)
    owners[RUN].objects[obj.number] = obj
    owners.leave(RUN)
    owners.finished[RUN] = 0
    owners.disown(RUN, obj)
    assert not owners.has_overdue(UNUSED_US_MAX)
