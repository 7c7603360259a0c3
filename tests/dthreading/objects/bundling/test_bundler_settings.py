# SPDX-License-Identifier: Apache-2.0
"""Class attributes that come from the environment count as constants of the class."""

import pytest

from dthreading.objects.bundling.bundler import pack
from dthreading.objects.class_info import ClassInfo
from tests.replicas.classes.harness import module_of


def feed_with(expression, tmp_path, monkeypatch, size):
    """The class as it is defined in a process with that setting."""
    monkeypatch.setenv("FEED_SIZE", size)
    module = module_of(f"import os, random\nclass Feed:\n    SIZE = {expression}\n", tmp_path)
    module.__name__ = "feeds"
    return module.Feed


@pytest.mark.parametrize("expression", ["int(os.getenv('FEED_SIZE', '5'))", "os.environ['FEED_SIZE']"])
def test_differing_setting_is_named(expression, tmp_path, monkeypatch):
    one, same, other = [feed_with(expression, tmp_path, monkeypatch, size) for size in ("1", "1", "2")]
    assert pack(one).program.digest == pack(same).program.digest != pack(other).program.digest
    assert pack(one).program.other_constants(pack(other).program) == ["Feed.SIZE"]
    assert list(pack(one).origin.constants) == ["feeds.Feed.SIZE"]
    assert ClassInfo(one, 1).released_digest == ClassInfo(other, 1).released_digest


def test_other_computed_attribute_may_differ(tmp_path, monkeypatch):
    one, other = [feed_with("random.random()", tmp_path, monkeypatch, "") for _ in range(2)]
    assert pack(one).program.digest == pack(other).program.digest
