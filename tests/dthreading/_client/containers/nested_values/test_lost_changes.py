# SPDX-License-Identifier: Apache-2.0
"""An object that was read from a container, changed and dropped gives a warning."""

from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field
from functools import cached_property

import pytest

from dthreading import Dict
from dthreading._client.containers.nested_values import lost_changes


@dataclass
class Job:
    log: list = field(default_factory=list)

    @cached_property
    def size(self):
        return len(self.log)


@pytest.mark.parametrize(
    ("value", "statement"),
    [
        (Job(), "d['a'].log.append(1)"),
        (Job(), "for job in d.values(): job.log = None\ndel job"),
        ({"jobs": [Job()]}, "d['a']['jobs'][0].log.append(1)"),
        (deque(), "d['a'].append(1)"),
        (defaultdict(list), "d['a']['x'].append(1)"),
        (Counter(), "d['a']['x'] += 1"),
        (bytearray(1), "d['a'][0] = 1"),
    ],
)
def test_dropped_change_warns_at_next_call(value, statement):
    shared = Dict(a=value, name="jobs")
    exec(statement, {"d": shared})
    with pytest.warns(RuntimeWarning, match="read from Dict 'jobs' was changed and never stored") as warned:
        len(shared)
    assert [warning.filename for warning in warned] == [__file__]


def test_stored_or_unchanged_copy_does_not_warn(recwarn):
    shared = Dict(a=Job(), b=Job())
    assert shared["a"].size == 0
    first, second = shared["a"], shared["b"]
    first.log.append(1)
    second.log.append(2)
    len(shared)
    shared.update(a=first, b=[second])
    del first, second
    lost_changes.check(exiting=True)
    assert not recwarn


def test_copy_that_is_still_held_warns_at_exit():
    job = Dict(a=Job())["a"]
    job.log.append(1)
    with pytest.warns(RuntimeWarning, match="the Job"):
        lost_changes.check(exiting=True)


def test_copy_that_is_still_held_when_it_is_evicted_does_not_warn(group, recwarn):
    shared = Dict({key: deque() for key in range(lost_changes.WATCHED_MAX + 1)}, name="jobs")
    held = []
    for key in range(lost_changes.WATCHED_MAX + 1):
        held.append(shared[key])
        held[-1].append(1)
    shared.update(dict(enumerate(held)))
    assert not recwarn.list
