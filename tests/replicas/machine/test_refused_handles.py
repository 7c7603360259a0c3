# SPDX-License-Identifier: Apache-2.0
"""What a session stores for a handle whose `Attach` was refused."""

from typing import Any

import pytest

from dthreading.wire.messages import Attach
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine.attachments import STORED_ARGUMENTS_MAX, attach_to_retry, stored_refusal
from replicas.migration.versions import FLAGS_SINCE, RESIZE_SINCE
from replicas.objects.base import Refused


def attach(*arguments: Any) -> Attach:
    return Attach(1, 2, "n", "x", "Queue", arguments, 0, True)


@pytest.mark.parametrize("arguments", [(), (5, False), ("n", "lock", "RLock"), (5, False, "n")])
def test_mismatch_keeps_attach_for_retry(arguments: tuple[Any, ...]) -> None:
    stored = stored_refusal(Refused("mismatch", "it is a Lock"), attach(*arguments), RESIZE_SINCE)
    assert (stored.code, stored.message) == ("mismatch", "it is a Lock")
    assert attach_to_retry(stored) == attach(*arguments)


@pytest.mark.parametrize(
    ("code", "arguments", "version"),
    [
        pytest.param("limit", (), RESIZE_SINCE, id="other error"),
        pytest.param("mismatch", (), RESIZE_SINCE - 1, id="old machine version"),
        pytest.param("mismatch", (1,) * (STORED_ARGUMENTS_MAX + 1), RESIZE_SINCE, id="too many arguments"),
        pytest.param("mismatch", ("shop.Cart", b"arguments"), RESIZE_SINCE, id="user object"),
        pytest.param("mismatch", ((b"content",),), RESIZE_SINCE, id="container"),
    ],
)
def test_other_refusal_is_copied_and_not_retried(code: str, arguments: tuple[Any, ...], version: int) -> None:
    refusal = Refused(code, "no")
    stored = stored_refusal(refusal, attach(*arguments), version)
    assert stored is not refusal
    assert stored.value == refusal.value
    assert attach_to_retry(stored) is None


def test_details_of_other_error_are_not_read_as_attach() -> None:
    assert attach_to_retry(Refused("class_mismatch", "outdated", True)) is None


@pytest.mark.parametrize(
    ("arguments", "is_kept"), [((5, False, None), True), ((b"large",), False), ((1,) * 100, False)]
)
def test_mismatch_of_a_resizable_kind_keeps_only_small_arguments(arguments: tuple[Any, ...], is_kept: bool) -> None:
    stored = stored_refusal(Refused("mismatch", "it is a Lock"), attach(*arguments), MACHINE_VERSION)
    assert (attach_to_retry(stored) is not None) == is_kept


@pytest.mark.parametrize(
    ("kind", "arguments"), [("Semaphore", (5,)), ("Queue", (5, False, None, 0.5)), ("Condition", ("n", "l", "Lock"))]
)
def test_mismatch_of_a_primitive_keeps_an_attach_with_all_its_arguments(kind: str, arguments: tuple[Any, ...]) -> None:
    wanted = attach(*arguments)._replace(kind=kind)
    assert attach_to_retry(stored_refusal(Refused("mismatch", "it is an Event"), wanted, FLAGS_SINCE)) == wanted
