# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the tests of containers, which run on an in-process group."""

import pytest

from dthreading._client.containers import base
from dthreading._client.containers.nested_values import lost_changes
from dthreading._client.process import pending_writes


@pytest.fixture(autouse=True)
def _on_a_group(_quiet_names, group):
    yield
    lost_changes.watched.clear()
    pending_writes.sources.clear()
    pending_writes.held.clear()


@pytest.fixture
def calls(monkeypatch):
    """The operations that containers have called."""
    made, call = [], base.ContainerProxy.step

    def noted(self, step):
        made.append(step.operation)
        return call(self, step)

    monkeypatch.setattr(base.ContainerProxy, "step", noted)
    return made


@pytest.fixture
def between(monkeypatch):
    """`between("rows", action)` runs `action` once, right after the next call of that operation."""
    pending, call = {}, base.ContainerProxy.step

    def interleaved(self, step):
        answer = call(self, step)
        pending.pop(step.operation, lambda: None)()
        return answer

    monkeypatch.setattr(base.ContainerProxy, "step", interleaved)
    return pending.__setitem__
