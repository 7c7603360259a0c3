# SPDX-License-Identifier: Apache-2.0
"""What IPython and notebooks show of a container."""

import pytest

import dthreading.asyncio
from dthreading import Array, Dict, List, Namespace, Set, Value
from dthreading._client.containers.base import CHARACTERS_SHOWN, ENTRIES_SHOWN
from dthreading._client.containers.sequences import ListBase
from dthreading.wire.limits import ITEM_BYTES_MAX

pretty = pytest.importorskip("IPython.lib.pretty").pretty


def preview(container):
    """What is shown after the container's `repr`."""
    shown = pretty(container)
    assert shown.startswith(repr(container))
    return shown.removeprefix(repr(container)).strip()


class Unreadable:
    def __reduce__(self):
        return int, ("no number",)


@pytest.mark.parametrize(
    ("make", "expected"),
    [
        (lambda: Dict({"soup": 1, 2: [3]}), "{'soup': 1, 2: [3]}"),
        (lambda: List(["soup", None]), "['soup', None]"),
        (lambda: Set(["soup"]), "{'soup'}"),
        (lambda: Array("i", [1, 2]), "[1, 2]"),
        (lambda: Namespace(soup=1), "{'soup': 1}"),
        (lambda: dthreading.asyncio.Dict({"soup": 1}), ""),  # a read would block the loop
        (lambda: Value("i", 1), ""),  # its `repr` has the value
        (Dict, ""),
    ],
)
def test_small_container_shows_its_content(make, expected):
    assert preview(make()) == expected


def test_entries_are_in_the_containers_order_after_changes():
    prices = Dict({"soup": [1], "tea": [2]})
    prices["soup"].append(3)
    assert preview(prices) == "{'soup': [1, 3], 'tea': [2]}"


def test_large_container_shows_its_first_entries_with_one_read(monkeypatch):
    numbers, calls, call = List(range(5000)), [], ListBase._dthreading_proxy.call
    monkeypatch.setattr(
        ListBase._dthreading_proxy, "call", lambda *arguments: calls.append(arguments[1]) or call(*arguments)
    )
    assert pretty(numbers).endswith(f"[{', '.join(map(str, range(ENTRIES_SHOWN)))}, ...]")
    assert calls == ["size", "rows"]


def test_long_values_are_cut_and_very_large_ones_are_not_read():
    texts = List(["a" * 1000, bytes(ITEM_BYTES_MAX + 1), 3])
    assert preview(texts) == f"['{'a' * (CHARACTERS_SHOWN - 1)}..., ..., 3]"


def test_unreadable_value_leaves_only_the_repr():
    assert preview(List([Unreadable()])) == ""


def test_container_that_contains_itself_is_shown():
    outer = List(name="outer")
    outer.append(outer)
    assert "name='outer': size=1>]" in preview(outer)


@pytest.mark.parametrize("base", [Dict, Namespace])
def test_repr_of_a_subclass_is_shown_alone(base):
    class Secrets(base):
        def __repr__(self):
            return "<secrets>"

    assert pretty(Secrets(key="1234")) == "<secrets>"


def test_attribute_of_a_namespace_is_not_hidden():
    settings = Namespace()
    settings._repr_pretty_ = 1
    assert settings._repr_pretty_ == 1
