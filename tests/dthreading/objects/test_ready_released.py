# SPDX-License-Identifier: Apache-2.0
"""The ready-made classes as version 0.2.0 has them."""

from __future__ import annotations

import pytest

from dthreading.objects import ready_released
from dthreading.objects.bundling.bundler import plain_class
from dthreading.objects.ready import JobManager
from dthreading.wire.classes import marks


def test_job_manager_takes_over_released_state(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(marks.present, "caller", "1")
    old = ready_released.JobManager()
    old.put("bad")
    old.put("a")
    old.take()
    new = object.__new__(plain_class(JobManager))
    vars(new).update(vars(old))
    order = []
    for _ in range(3):
        new._gone("1")
        order.append(new.take()[1])
    assert (order, new.failed()) == (["bad", "bad", "a"], [])
