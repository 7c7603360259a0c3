# SPDX-License-Identifier: Apache-2.0
"""The effects of one entry. The replica reads only the replies of effects that are marked as plain."""

from typing import Any

import pytest

from dthreading.wire import messages as wire
from replicas.machine import log_commands
from replicas.machine.state import Effects
from tests.replicas.machine.harness import Bench, Client


def test_replies_are_not_shared_between_instances() -> None:
    Effects().replies.append((1, wire.Alive(1, 1)))
    assert Effects().replies == []


def test_call_has_only_its_reply(bench: Bench, ann: Client) -> None:
    ann.attach("Event", "e").set(call_slot=3)
    assert bench.last.is_plain
    assert vars(bench.last) == {"replies": [(ann.id, wire.Reply(3, 1, wire.Status.OK, None))]}


@pytest.mark.parametrize("field", ["resumed", "refused", "ended", "deleted", "heard", "audit", "forced"])
def test_entry_that_sets_another_field_is_not_plain(bench: Bench, ann: Client, field: str) -> None:
    audit, forced = log_commands.Audit((), ()), log_commands.Forced(ann.id, "n", "x", 0, "operator")
    cases: dict[str, tuple[Any, Any]] = {
        "resumed": (wire.Resume(ann.id, ann.nonce), [ann.id]),
        "refused": (wire.Resume(ann.id, b"wrong"), [(ann.id, b"wrong")]),
        "ended": (wire.Close(ann.id), [ann.id]),
        "deleted": (log_commands.Delete("n", "x"), [("n", "x", False)]),
        "heard": (log_commands.Hears((ann.id,), 1, 1), [ann.id]),
        "audit": (audit, list(audit)),
        "forced": (forced, list(forced)),
    }
    command, expected = cases[field]
    effects = bench.do(command)
    assert list(getattr(effects, field)) == expected
    assert not effects.is_plain
    assert not getattr(Effects(), field), "the shared default was modified"


def test_entry_of_consensus_is_not_plain(bench: Bench) -> None:
    bench.leads(2)
    assert not bench.last.is_plain


def test_expiry_reports_session_and_its_holds(bench: Bench, ann: Client) -> None:
    ann.attach("Lock", "held").acquire(True, 1)
    ann.attach("Lock", "free")
    session, held = bench.expire(ann).expired
    assert (session.label, [lock.name for lock in held]) == ("ann", ["held"])


def test_close_is_not_reported_as_expiry(ann: Client) -> None:
    assert ann.close().expired is None
