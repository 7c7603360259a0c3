# SPDX-License-Identifier: Apache-2.0
"""The compiled checks and the reference checks (reference_schema.py) give identical messages and errors."""

import random
from typing import Any, NamedTuple

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire.codec import TAGS, compiled
from replicas.daemon.sockets.link_protocol import Introduction
from replicas.machine.log_commands import Audit, Delete, Expire, Reset
from replicas.paxos.messages import MESSAGES
from replicas.replica.formation import FormationStatus
from replicas.replica.peer_messages import (
    AuditDigests,
    ConfirmKeepalive,
    Forward,
    KeepaliveConfirmed,
    Missed,
    SnapshotPart,
    SnapshotRequest,
)
from tests.dthreading.wire import reference_schema
from tests.dthreading.wire.fuzzing import generators as words
from tests.scale import SCALE

CASES = 300 * SCALE


class Pair(NamedTuple):
    left: int
    right: str


class Odd(NamedTuple):
    """Has every type of field, including some that no message uses yet."""

    anything: Any
    pairs: tuple[Pair, ...]
    rows: tuple[tuple[int, Pair], ...]
    many: tuple[tuple[Any, ...], ...]
    one: tuple[bytes]
    real: float
    pair: Pair


class Empty(NamedTuple):
    """No field at all."""


CLASSES: list[Any] = [
    *TAGS.values(), *MESSAGES.values(), FormationStatus, Forward, Missed, ConfirmKeepalive, KeepaliveConfirmed,
    SnapshotRequest, SnapshotPart, Expire, Reset, Delete, AuditDigests, Audit, Introduction, Pair, Odd, Empty,
]  # fmt: skip


def outcome(judge: Any, *arguments: Any) -> tuple[Any, ...]:
    try:
        made = judge(*arguments)
    except ProtocolError as error:
        return "refused", str(error)
    return "taken", words.sight(made)


@pytest.mark.parametrize("cls", CLASSES, ids=lambda cls: cls.__name__)
def test_compiled_and_reference_checks_agree(cls: Any) -> None:
    rng = random.Random(cls.__name__)
    accept = compiled(cls)
    seen = set()
    for _ in range(CASES):
        fields = as_unpacked(words.message(rng, cls))
        if rng.random() < 0.6:
            fields = as_unpacked(words.misfit(rng, fields))
        expected = outcome(reference_schema.check, cls, fields)
        assert outcome(accept, (1, *fields)) == expected, fields
        seen.add(expected[0])
    assert seen == {"taken", "refused"}, "both must have been tried"


def as_unpacked(value: Any) -> Any:
    """What msgpack would give: plain tuples instead of named ones."""
    return (
        tuple(map(as_unpacked, value))
        if isinstance(value, tuple) and type(value).__module__ != "msgpack.ext"
        else value
    )


@pytest.mark.parametrize("hint", [int, str, bytes, bool, float])
def test_comparison_detects_missing_field_check(hint: type, monkeypatch: pytest.MonkeyPatch) -> None:
    from dthreading.wire import codec as schema

    fields = [("first", Any), ("second", hint)]
    cls = NamedTuple("Forgetful", fields)  # type: ignore[misc]
    whole, names = schema._generate(cls, False)
    lines = whole.splitlines()
    place = next(at for at, line in enumerate(lines) if f"is not {hint.__name__}" in line)
    monkeypatch.setattr(schema, "_generate", lambda *_: ("\n".join(lines[:place] + lines[place + 2 :]), names))
    monkeypatch.setitem(globals(), "CASES", 50)
    with pytest.raises(AssertionError):
        test_compiled_and_reference_checks_agree(cls)


def test_checks_are_compiled_on_first_use() -> None:
    """A program that imports us and uses nothing pays for nothing."""
    from dthreading.wire.codec import Codec

    codec: Codec[Any] = Codec({1: Pair, 2: Odd})
    assert not codec._checks
    codec.decode(b"\x93\x01\x05\xa1x")
    assert list(codec._checks) == [1]
