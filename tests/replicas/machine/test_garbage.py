# SPDX-License-Identifier: Apache-2.0
"""Large dicts are freed in parts."""

from __future__ import annotations

from replicas.machine.garbage import FREED_AT_ONCE, Garbage


def test_each_call_frees_one_part() -> None:
    garbage, large = Garbage(), dict.fromkeys(range(2 * FREED_AT_ONCE + 1))
    garbage.add({1: 2}, large)
    garbage.free_some()
    assert len(large) == FREED_AT_ONCE + 1
    garbage.free_some()
    garbage.free_some()
    assert not garbage._dicts
