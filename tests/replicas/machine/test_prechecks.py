# SPDX-License-Identifier: Apache-2.0
"""Commands that are refused before they are proposed."""

import pytest

from dthreading.wire import messages as wire
from dthreading.wire.classes.program import BEGINNING_BYTES_MAX
from dthreading.wire.limits import (
    ARGUMENTS_MAX,
    LABEL_BYTES_MAX,
    NAME_BYTES_MAX,
)
from replicas.machine import call_checks


@pytest.mark.parametrize(("excess", "reason"), [(0, None), (1, "limit")])
def test_names_are_limited_in_bytes(excess: int, reason: str | None) -> None:
    name = "é" * (NAME_BYTES_MAX // 2) + "x" * excess
    for command in (
        wire.Attach(1, 1, name, "x", "Lock", (), 0, True),
        wire.Attach(1, 1, "n", name, "Lock", (), 0, True),
        wire.Attach(1, 1, "n", "x", "Condition", ("n", name, "Lock"), 0, True),
        wire.Attach(1, 1, "n", "x", "Object", (name, b""), 0, True),
        wire.Open(b"nonce", 1000, name, ""),
        wire.Open(name.encode(), 1000, "n", ""),
    ):
        assert call_checks.refusal_reason(command) == reason


@pytest.mark.parametrize(("excess", "reason"), [(0, None), (1, "limit")])
def test_label_and_constructor_arguments_have_their_own_limits(excess: int, reason: str | None) -> None:
    assert call_checks.refusal_reason(wire.Open(b"nonce", 1000, "n", "x" * (LABEL_BYTES_MAX + excess))) == reason
    arguments = "shop.Cart", bytes(BEGINNING_BYTES_MAX + excess)
    assert call_checks.refusal_reason(wire.Attach(1, 1, "n", "x", "Object", arguments, 0, True)) == reason


def test_prechecks_refuse_invalid_commands() -> None:
    check = call_checks.refusal_reason
    assert check(wire.Call(1, 0, 1, 1, "acquire", (True, 1), False)) is None
    assert check(wire.Call(1, 0, 1, 1, "__class__", (), False)) == "type"
    assert check(wire.Call(1, 0, 1, 1, "acquire", (1,) * ARGUMENTS_MAX, False)) is None
    assert check(wire.Call(1, 0, 1, 1, "acquire", (1,) * (ARGUMENTS_MAX + 1), False)) == "limit"
    assert check(wire.Attach(1, 1, "n", "x" * 2000, "Lock", (), 0, True)) == "limit"
    assert check(wire.Close(1)) is None
