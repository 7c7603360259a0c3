# SPDX-License-Identifier: Apache-2.0
"""A process that is alone keeps references to values and edits them later, and gets what a plain dict or list gives."""

import copy
import random

import pytest

from dthreading import Dict, List
from dthreading._client.containers.nested_values import parts
from dthreading._client.containers.nested_values.nodes import Node
from dthreading._client.process import pending_writes
from tests.internals import stored_values
from tests.scale import SCALE

SEEDS = 12 * SCALE

NEW = ["[]", "{}", "{n}", "[{'n': n}, {'n': n}]", "{'a': [n], 'b': (0, [])}"]

# Each statement runs on both sides. `c` is the container, `x` and `y` are kept values, and what is assigned to `r` is
# kept as well. `v` is new. `stored` is a deep copy on the plain side, since storing a plain value stores a copy.
OF_VALUE = {
    dict: [
        "r = x[k]", "r = x.get(k)", "r = [*x.values()][i]", "x[k] = n", "x[k] = v", "r = x[k] = v", "x[k] = y",
        "r = x.setdefault(k, v)", "r = x.pop(k)", "del x[k]", "x.update(a=v, b=[y])", "x.clear()", "x[k] = x[k]",
        "r = x[k].clear()", "r = isinstance(x[k], list) and x[k].append(v)",
        "r = isinstance(x[k], list) and x[k].pop()",
    ],
    list: [
        "r = x[i]", "r = [*x][i]", "x.append(n)", "x.append(v)", "x.append(r := v)", "x.insert(i, y)", "x[i] = v",
        "r = x.pop(i)", "del x[i]", "x.reverse()", "x.sort(key=str)", "x += [(y,)]", "x[:] = x[1:]",
        "x[0], x[i] = x[i], x[0]", "r = x[i].clear()", "r = isinstance(x[i], dict) and x[i].setdefault(k, v)",
    ],
    set: ["x.add(n)", "x.clear()"],
    tuple: ["r = x[i]"],
}  # fmt: skip
OF_CONTAINER = {
    dict: [
        "r = c[k]", "r = c.get(k)", "r = [*c.values()][i]", "c[k] = stored(v)", "c.update({k: stored(v)})",
        "del c[k]", "r = c.pop(k)", "r = c.setdefault(k, stored(v))", "c[k] = back(c[k])", "c.update({k: back(c[k])})",
        "r = change(k, reversing)", "r = change(k, lambda old: {'a': old})",
    ],
    list: [
        "r = c[i]", "r = [*c][i]", "c.append(stored(v))", "c.insert(i, stored(v))", "c[i] = stored(v)", "del c[i]",
        "r = c.pop(i)", "c.remove(c[i])", "c.reverse()", "c.sort(key=len, reverse=n % 2)", "del c[1:2]",
        "del c[2::2]", "c[:1] = [stored(v)]", "c[:] = [*map(back, c[1:])]", "c[i] = back(c[i])",
        "r = change(i, reversing)",
    ],
}  # fmt: skip


def reversing(value):
    if isinstance(value, list):
        value.reverse()
    return value


def parts_of(value):
    return {number for number, (_, content) in parts.survey(value).items() if content is not None}


class Skipped(Exception):
    """The statement is one of those for which the manual promises a copy."""


def back(value):
    if not all(isinstance(one, Node) for one, content in parts.survey(value).values() if content is not None):
        raise Skipped
    return value


def outcome(statement, names):
    try:
        exec(statement, names)
    except (KeyError, IndexError, AttributeError) as error:
        return type(error)
    return None


class Pair:
    """A container and its plain counterpart, and the values that the program keeps of both."""

    def __init__(self, plain, seed):
        self.rng, self.plain, self.kept = random.Random(seed), plain, []
        self.shared = Dict(plain) if type(plain) is dict else List(plain)

    def change_plain(self, place, function):
        self.plain[place] = function(self.plain[place])
        return self.plain[place]

    def may_hold(self, outer, inner):
        """A value is in one entry only, and does not contain itself, which `==` could not compare."""
        entries = [parts_of(one) for one in parts.children(self.plain)]
        inside = parts_of(inner)
        return id(outer) not in inside and all(id(outer) in entry or not inside & entry for entry in entries)

    def step(self, number):
        rng = self.rng
        x, y = (rng.choice(self.kept) if self.kept else (None, None) for _ in range(2))
        if self.kept and rng.random() < 0.7:
            statement = rng.choice(OF_VALUE[type(x[1])])
        else:
            statement = rng.choice(OF_CONTAINER[type(self.plain)]) if rng.random() < 0.98 else "c.clear()"
        if "y" in statement.replace("key", "") and not self.may_hold(x[1], y[1]):
            return
        names = {"k": rng.choice("abc"), "i": rng.choice((0, 1, -1)), "n": number, "reversing": reversing}
        new = rng.choice(NEW)
        ours = names | {"c": self.shared, "x": x[0], "y": y[0], "stored": copy.deepcopy, "back": back}
        theirs = names | {"c": self.plain, "x": x[1], "y": y[1], "stored": copy.deepcopy, "back": lambda one: one}
        ours["change"], theirs["change"] = self.shared.change, self.change_plain
        ours["v"], theirs["v"] = eval(new, names), eval(new, names)
        try:
            assert outcome(statement, ours) == outcome(statement, theirs), statement
        except Skipped:
            return
        assert ours.get("r") == theirs.get("r"), statement
        if type(theirs.get("r")) in OF_VALUE:
            self.kept.append((ours["r"], theirs["r"]))
        if len(self.kept) > rng.randrange(3, 9):
            del self.kept[rng.randrange(len(self.kept))]
        if isinstance(x[0], Node) and "x" in statement and not statement.startswith("r = "):
            assert self.written() == parts.children(self.plain), f"{statement} was not written at once"

    def written(self):
        return stored_values(self.shared)

    def check(self):
        assert self.shared.copy() == self.plain
        for ours, theirs in self.kept:
            assert ours == theirs
            assert [ours is one for one, _ in self.kept if type(one) is not tuple] == [
                theirs is one for _, one in self.kept if type(one) is not tuple
            ]


@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.parametrize("kind", [dict, list])
def test_lone_process_gets_what_plain_container_gives(monkeypatch, kind, seed):
    if seed % 2:
        monkeypatch.setattr(pending_writes, "ELEMENTS_MAX", -1)
    values = [{"a": [{"n": 0}, []], "b": {"c": {1}}}, [[], {}], []]
    pair = Pair(dict(zip("abc", values, strict=True)) if kind is dict else values, seed)
    for number in range(150):
        pair.step(number)
        pair.check()
    pair.kept.clear()
    pair.shared.copy()
    assert not pending_writes.held
