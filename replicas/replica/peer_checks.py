# SPDX-License-Identifier: Apache-2.0
"""Validates messages between replicas beyond the types of their fields, independently of either end's state.

A peer that knows the secret is trusted: a message that contradicts our state fails an assert, which stops us before any
harm is done. But a message that no state could have produced is damage, and closes its connection. The codec checks
that numbers are not negative; this file checks that fields are consistent.

Each check returns a description of what is wrong, or None if nothing is.
"""

from collections.abc import Callable
from typing import Any, Final

from replicas.paxos.messages import Accept, Chosen, Promise
from replicas.paxos.values import COMMAND, Configuration, EntryKind, decode_ballot, decode_configuration
from replicas.replica.formation import FormationStatus, Phase

__all__ = ["VALIDATORS"]

_COMMAND_BYTE: Final = bytes([COMMAND])
_KIND_MAX: Final = max(EntryKind)


def _check_page(message: Accept | Chosen) -> str | None:
    """Checks that the slots exist, that each value has a kind, and that each value is valid for its kind."""
    kinds = message.kinds
    values = message.values
    if len(kinds) != len(values):
        return f"there are {len(kinds)} kinds for {len(values)} values"
    if message.first < 1:
        return f"the first slot is {message.first}, but slots begin at 1"
    # Nearly every page has only commands, which are opaque here. `strip` finds that out without a loop in Python.
    if not kinds.strip(_COMMAND_BYTE):
        return None
    for kind, value in zip(kinds, values, strict=True):
        if problem := _check_entry(kind, value):
            return problem
    return None


def _check_promise(message: Promise) -> str | None:
    """Checks that the entries are valid and contiguous from the right slot, and that the next page follows them."""
    entries = message.entries
    if not entries:
        if message.next_slot:
            return f"an empty page must be the last, but announces another at slot {message.next_slot}"
        return None
    first = max(message.from_slot, message.chosen + 1)
    for expected, (slot, _, kind, value) in enumerate(entries, first):
        if slot != expected:
            return f"expected an entry for slot {expected}, but found slot {slot}"
        if kind == COMMAND:
            continue
        if problem := _check_entry(kind, value):
            return problem
    if message.next_slot not in {0, first + len(entries)}:  # 0 marks the last page
        return f"the next page must begin at slot {first + len(entries)}, not {message.next_slot}"
    return None


def _check_entry(kind: int, value: bytes) -> str | None:
    """Checks that the kind is known, and that a value which consensus will decode can be decoded."""
    try:
        if kind == EntryKind.LEADS:
            decode_ballot(value)
        elif kind == EntryKind.CONFIGURATION:
            return _check_configuration(decode_configuration(value))
        elif kind > _KIND_MAX:
            return f"an entry has the unknown kind {kind}"
    except ValueError as error:
        return f"the value of a {EntryKind(kind).name} entry is malformed: {error}"
    return None


def _check_configuration(configuration: Configuration) -> str | None:
    count = len(configuration.members)
    ids = set(configuration.ids)
    incarnations = {member.incarnation for member in configuration.members}
    if not ids:
        return "the configuration has no members"
    if min(ids) < 1:
        return f"a member has the id {min(ids)}, but ids begin at 1"
    if len(ids) < count or len(incarnations) < count:
        return "two members have the same id or incarnation"
    return None


def _check_status(message: FormationStatus) -> str | None:
    if message.phase == Phase.EMPTY:
        return None  # the sender has no configuration yet
    if message.phase > Phase.FORMED:
        return f"{message.phase} is not a phase of forming a group"
    return _check_configuration(message.configuration)


VALIDATORS: Final[dict[type, Callable[[Any], str | None]]] = {
    Accept: _check_page,
    Chosen: _check_page,
    Promise: _check_promise,
    FormationStatus: _check_status,
}
"""By message class, a function that returns what is wrong with a message, or None."""
