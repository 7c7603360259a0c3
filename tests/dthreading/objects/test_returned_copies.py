# SPDX-License-Identifier: Apache-2.0
"""Public attributes are read and set in the group, and a change to a copy of one is not lost silently."""

import asyncio
import copy
import json
import pickle
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from dthreading.objects import awaited
from dthreading.objects.returned_copies import read_only
from dthreading.testing import local
from tests.replicas.classes.harness import Replica, module_of

TEXT = """
from dataclasses import dataclass, field
import attrs
from dthreading.objects import replicated, when

@replicated
@dataclass(slots=True)
class Progress:
    total: int = 10
    log: list = field(default_factory=list)
    _secret: int = 1
    @when(lambda self: self.total == 0)
    def wait(self): return self.log

@replicated
class Longer(Progress):
    def finish(self): self.ended = True

@replicated
@attrs.define
class Quota:
    left: int = attrs.field(default=3, validator=attrs.validators.ge(0))

@replicated
class Flags:
    cancelled = False
    def state(self): return self.cancelled

@replicated
class Options:
    def __init__(self, **given): vars(self).update(given)
"""


@pytest.fixture
def module(tmp_path: Path) -> Iterator[Any]:
    with local.group():
        yield module_of(TEXT, tmp_path)


def test_attribute_is_read_and_set_in_group(module: Any) -> None:
    progress = module.Progress()
    progress.total -= 10
    progress.log += ["a"]
    progress.log = progress.log
    assert (progress.total, progress.wait(), module.Progress().total) == (0, ["a"], 10)


def test_attribute_of_replicated_base_is_inherited(module: Any) -> None:
    longer = module.Longer(3)
    assert not hasattr(longer, "ended")
    longer.finish()
    assert (longer.total, longer.ended) == (3, True)


def test_class_attribute_is_default_that_callers_can_replace(module: Any) -> None:
    flags = module.Flags()
    flags.cancelled = True
    assert (flags.cancelled, flags.state()) == (True, True)
    assert (module.Flags().cancelled, module.Flags.cancelled) == (False, False)


def test_array_in_attribute_is_read_only() -> None:
    found = read_only([np.zeros(2)])
    with pytest.raises(ValueError, match="read-only"):
        found[0][0] = 1
    assert found.copy()[0].flags.writeable


def test_invalid_assignment_changes_nothing(module: Any) -> None:
    quota = module.Quota()
    with pytest.raises(ValueError, match="'left' must be >= 0"):
        quota.left = -1
    assert quota.left == 3


def test_attributes_with_computed_names_are_found(module: Any) -> None:
    options = module.Options(colour="red")
    options.size = 3
    assert (options.colour, options.size, hasattr(options, "other")) == ("red", 3, False)


def test_attributes_are_awaited(module: Any) -> None:
    async def read() -> tuple[int, str]:
        return await awaited(module.Progress()).total, await awaited(module.Options(colour="red")).colour

    assert asyncio.run(read()) == (10, "red")


def test_private_attribute_is_refused_by_proxy_and_worker(module: Any) -> None:
    assert not hasattr(module.Progress(), "_secret")
    replica = Replica(module.Progress.__plain__)
    for name, *values in ("._secret",), ("._secret=", 2), (".__class__",):
        with pytest.raises(TypeError, match="has no method"):
            replica.say(replica.handle, name, *values)


def test_change_to_attribute_copy_raises(module: Any) -> None:
    progress = module.Progress(log=[{"lines": []}])
    with pytest.raises(TypeError, match="this list is a copy of what the group keeps"):
        progress.log[0]["lines"].append("a")
    log = progress.log.copy()
    log[0]["lines"].append("a")
    progress.log = log
    assert json.dumps(progress.log) == '[{"lines": ["a"]}]'


@pytest.mark.parametrize(
    "value", [[1], {1}, {"a": [1]}, deque([1], 3), Counter("aab"), OrderedDict(b=1, a=2), defaultdict(list, a=[1])]
)
def test_read_only_container_is_equal_and_its_copies_are_plain(value: Any) -> None:
    found = read_only(value)
    assert (found, repr(found)) == (value, repr(value))
    with pytest.raises(TypeError, match="the change would be lost"):
        found.clear()
    for plain in found.copy(), copy.copy(found), copy.deepcopy(found), pickle.loads(pickle.dumps(found)):
        assert (plain, type(plain)) == (value, type(value))


def test_read_only_defaultdict_gives_read_only_default() -> None:
    with pytest.raises(TypeError, match="the change would be lost"):
        read_only(defaultdict(list))["new"].append(1)
