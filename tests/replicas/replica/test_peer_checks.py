# SPDX-License-Identifier: Apache-2.0
"""Messages from peers whose fields contradict each other."""

from typing import Any

import pytest

from replicas.paxos.messages import Accept, Chosen, Promise
from replicas.paxos.values import Ballot, Entry, EntryKind, Member, encode_ballot, encode_configuration
from replicas.replica.formation import FormationStatus, Phase
from replicas.replica.peer_messages import VALIDATORS
from tests.replicas.paxos.harness import configuration, entry

BALLOT = Ballot(1, 2)


def problem(message: Any) -> str | None:
    return VALIDATORS[type(message)](message)


def pages(first: int, kinds: bytes, *values: bytes) -> list[Accept | Chosen]:
    return [Accept(BALLOT, 1, first, kinds, values, 0, 0, 0), Chosen(first, kinds, values, 0, BALLOT)]


def messages_with(kind: int, value: bytes) -> list[Any]:
    """Each type of message that carries entries, with this entry between two commands."""
    entries = entry(1, BALLOT, b""), Entry(2, BALLOT, kind, value), entry(3, BALLOT, b"")
    return [*pages(1, bytes(one.kind for one in entries), b"", value, b""), Promise(BALLOT, 1, entries, 0, (), 0)]


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (EntryKind.NOOP, b""),
        (EntryKind.COMMAND, b"\xc1 opaque"),
        (EntryKind.LEADS, encode_ballot(BALLOT)),
        (EntryKind.CONFIGURATION, encode_configuration(configuration([1, 2]))),
    ],
    ids=["noop", "command", "leads", "configuration"],
)
def test_valid_entry_is_accepted(kind: int, value: bytes) -> None:
    assert [problem(message) for message in messages_with(kind, value)] == [None] * 3


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        pytest.param(4, b"", id="unknown kind"),
        pytest.param(EntryKind.LEADS, b"short", id="short ballot"),
        pytest.param(EntryKind.CONFIGURATION, b"short", id="short configuration"),
        pytest.param(
            EntryKind.CONFIGURATION,
            encode_configuration(configuration([1])).replace(b"r1", b"\xff\xff"),
            id="invalid UTF-8",
        ),
        pytest.param(EntryKind.CONFIGURATION, encode_configuration(configuration([])), id="no members"),
    ],
)
def test_invalid_entry_is_rejected(kind: int, value: bytes) -> None:
    assert all(map(problem, messages_with(kind, value)))


def test_page_needs_one_kind_per_value_and_a_positive_slot() -> None:
    assert not any(map(problem, pages(1, b"")))
    assert all(map(problem, pages(1, b"\x01\x01", b"value")))
    assert all(map(problem, pages(0, b"\x01", b"value")))


@pytest.mark.parametrize(
    ("slots", "chosen", "next_slot", "is_valid"),
    [
        ((), 0, 0, True),
        ((), 0, 5, False),
        ((5, 6), 0, 0, True),
        ((5, 6), 0, 7, True),
        ((5, 6), 0, 8, False),
        ((5, 7), 0, 0, False),
        ((6, 7), 5, 0, True),
        ((5, 6), 5, 0, False),
    ],
)
def test_promise_must_be_contiguous_above_its_floor(
    slots: tuple[int, ...], chosen: int, next_slot: int, is_valid: bool
) -> None:
    entries = tuple(entry(slot, BALLOT, b"") for slot in slots)
    assert (problem(Promise(BALLOT, 5, entries, chosen, (), next_slot)) is None) == is_valid


@pytest.mark.parametrize(
    ("phase", "members", "is_valid"),
    [
        pytest.param(Phase.EMPTY, [], True, id="empty replica"),
        pytest.param(Phase.FORMED, [(1, b"a"), (2, b"b")], True, id="formed"),
        pytest.param(Phase.FORMED + 1, [(1, b"a")], False, id="unknown phase"),
        pytest.param(Phase.PREPARED, [], False, id="no members"),
        pytest.param(Phase.PREPARED, [(0, b"a")], False, id="id 0"),
        pytest.param(Phase.FORMED, [(1, b"a"), (1, b"b")], False, id="duplicate id"),
        pytest.param(Phase.FORMED, [(1, b"a"), (2, b"a")], False, id="duplicate incarnation"),
    ],
)
def test_formation_status_needs_known_phase_and_distinct_members(
    phase: int, members: list[tuple[int, bytes]], is_valid: bool
) -> None:
    group = configuration([])._replace(members=tuple(Member(number, "r", disk) for number, disk in members))
    assert (problem(FormationStatus(phase, (), b"a", group)) is None) == is_valid
