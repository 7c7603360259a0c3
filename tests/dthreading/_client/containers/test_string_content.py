# SPDX-License-Identifier: Apache-2.0
"""A string as the first argument of a container that has a name."""

import pytest

import dthreading
from dthreading.queue import Queue


@pytest.mark.parametrize("options", [{"name": "vowels"}, {"private": True}])
@pytest.mark.parametrize("kind", [dthreading.Set, dthreading.List])
def test_string_is_the_content(group, kind, options):
    assert sorted(kind("aeiou", **options)) == list("aeiou")


@pytest.mark.parametrize("kind", [dthreading.Dict, Queue, dthreading.Semaphore, dthreading.Barrier])
def test_class_that_takes_no_string_does_not_ask_for_the_name_again(group, kind):
    with pytest.raises((TypeError, ValueError)) as caught:
        kind("aeiou", name="vowels")
    assert "name=" not in str(caught.value)
