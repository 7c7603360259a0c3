# SPDX-License-Identifier: Apache-2.0
"""The ready-made classes as version 0.2.0 has them."""

import importlib
import sys

import pytest

from dthreading.objects import ready_released
from dthreading.objects.bundling.bundler import plain_class
from dthreading.objects.class_info import ClassInfo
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


SUBCLASSES = """
from dthreading.objects.ready import JobManager, Log, RateLimiter
class Journal(Log): pass
class Jobs(JobManager): pass
class Limiter(RateLimiter): pass
"""


@pytest.mark.parametrize(
    ("name", "digest"), [("Jobs", "d2b48f1b77d34255"), ("Journal", "c2ff35fa54535357"), ("Limiter", "29ccc9cc35f74c6a")]
)
def test_subclass_has_digest_that_released_version_computes(name: str, digest: str, tmp_path, monkeypatch) -> None:
    """The digests were computed with version 0.2.0. An edit of the released classes would change them."""
    (tmp_path / "released_shop.py").write_text(SUBCLASSES)
    monkeypatch.syspath_prepend(tmp_path)
    try:
        assert ClassInfo(getattr(importlib.import_module("released_shop"), name), 1).released_digest == digest
    finally:
        del sys.modules["released_shop"]
