# SPDX-License-Identifier: Apache-2.0
"""Loops over a dict or set that was read from a container, while it is changed."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from dthreading import Dict


def in_thread(function, *arguments):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(function, *arguments).result()


@pytest.mark.parametrize("loop", ["iter(x.keys())", "iter(x.values())", "iter(x.items())", "reversed(x.items())"])
def test_loop_over_view_ignores_changes_of_another_thread(loop):
    plain = {"a": 1, "b": 2, "c": 3}
    shared = Dict(job=plain)
    iterator = eval(loop, {"x": shared["job"]})
    first = next(iterator)
    in_thread(shared["job"].update, {"b": 0, "d": 4})
    assert [first, *iterator] == list(eval(loop, {"x": plain}))


def test_loop_over_set_ignores_changes_of_another_thread():
    shared = Dict(tags={1, 2})
    tags = shared["tags"]
    for tag in tags:
        in_thread(shared["tags"].add, -tag)
    assert tags == {1, 2, -1, -2}


def test_loop_over_view_sees_its_own_assignments():
    totals = Dict(totals={0: 1, 1: 1, 2: 1})["totals"]
    for day, total in totals.items():
        if day + 1 in totals:
            totals[day + 1] += total
    assert totals == {0: 1, 1: 2, 2: 3}


@pytest.mark.parametrize("name", ["keys", "values", "items"])
def test_view_behaves_as_that_of_a_plain_dict(name):
    def results(mapping):
        view = getattr(mapping, name)()
        mapping["b"] = 2
        found = [len(view), repr(view), list(reversed(view)), view.mapping, [x in view for x in ("a", 2, ("a", 1))]]
        if name != "values":
            found += [view & ["a"], {"a", "c"} - view, view | {1}, view ^ {"a"}, view == {"a", "b"}, {}.keys() < view]
        return found

    assert results(Dict(job={"a": 1})["job"]) == results({"a": 1})
