# SPDX-License-Identifier: Apache-2.0
"""Reading the limits from the settings of a configuration entry."""

from typing import Any

import pytest

from dthreading.wire.codec import pack, unpack
from replicas.objects.machine_limits import Limits


def test_settings_round_trip() -> None:
    limits = Limits(machine_version=3, fence_floor=2**60, sessions_max=0, name_bytes_max=7)
    assert Limits.from_settings(limits.to_settings()) == limits


@pytest.mark.parametrize("settings", [b"", b"\xc1", pack((1, 2)), pack(None)])
def test_settings_that_are_no_map_give_defaults(settings: bytes) -> None:
    assert Limits.from_settings(settings) == Limits()


@pytest.mark.parametrize("value", [-1, True, 1.0, "1", None])
def test_invalid_value_is_ignored_and_others_are_kept(value: Any) -> None:
    assert Limits.from_settings(pack({"sessions_max": value, "fence_floor": 5})) == Limits(fence_floor=5)


def test_setting_of_newer_version_is_ignored() -> None:
    assert Limits.from_settings(pack({"future_max": 1, "fence_floor": 5})) == Limits(fence_floor=5)


def test_stored_setting_names_are_still_read() -> None:
    """Existing logs contain these names, so renaming a field would silently reset a limit."""
    names = (
        "machine_version fence_floor sessions_max lanes_per_session_max attachments_per_session_max"
        " session_ttl_ms_min session_ttl_ms_max item_bytes_max name_bytes_max"
    )
    stored = {name: value for value, name in enumerate(names.split(), 2)}
    assert unpack(Limits.from_settings(pack(stored)).to_settings()).items() >= stored.items()
