# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the tests of queues."""

import pytest

from dthreading import queue


@pytest.fixture(params=["private", "shared", "redelivering"])
def make_queue(request, late_group):
    """Returns a function that makes a private, a shared or a redelivering queue."""
    options = {"private": {}, "shared": {"name": "jobs"}, "redelivering": {"name": "jobs", "redeliver": True}}
    return lambda kind="Queue", maxsize=0: getattr(queue, kind)(maxsize, **options[request.param])
