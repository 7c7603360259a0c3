# SPDX-License-Identifier: Apache-2.0
"""A class whose attributes the `__reduce__` of its base would lose."""

import array
import asyncio
import dataclasses
import random
from unittest import mock

import pytest

from dthreading.errors import ClassRefused
from dthreading.objects import awaited, private, replicated
from dthreading.wire.classes.marks import ATTRIBUTE
from tests.replicas.classes.conftest import shop
from tests.replicas.classes.deploys import method

__all__ = ["shop"]


@replicated
class Raffle(random.Random):
    def __init__(self):
        super().__init__(1)
        self.winners = []

    def draw(self, tickets):
        self.winners.append(self.choice(tickets))


@replicated
class CuredRaffle:
    def __init__(self):
        self._random = random.Random(1)
        self.winners = []

    def draw(self, tickets):
        self.winners.append(self._random.choice(tickets))


@replicated
class Dice(random.Random): ...


@replicated
class CountingDice(random.Random):
    def __init__(self, state=None):
        super().__init__(1)
        self.count = 0

    def __reduce__(self):
        return type(self), (), self.getstate()


@replicated
class SavedDice(random.Random):
    def __init__(self):
        super().__init__(1)
        self.count = 0

    def getstate(self):
        return super().getstate(), self.count

    def setstate(self, state):
        super().setstate(state[0])
        self.count = state[1]


@replicated
class Samples(array.array):
    def __new__(cls):
        return super().__new__(cls, "i")

    def __init__(self):
        self.unit = "ms"


@replicated
class Buffer(bytearray):
    def __init__(self):
        self.position = 0


SIDES = 6


@replicated
class Words(random.Random):
    def __init__(self):
        super().__init__(1)
        self.sides = SIDES
        self._words: list[str] = [f"word {number}" for number in range(3)]
        self._bias = dataclasses.MISSING

    def draw(self):
        return self.choice(self._words), self._words[0], len(self._words), self._bias is dataclasses.MISSING


@replicated
class Marker(random.Random):
    def mark(self, jobs):
        self.choice(jobs).is_done = True


@replicated
class Forgetful(random.Random):
    def __setstate__(self, state):
        self.setstate(state)
        self.cache = []

    def note(self):
        self.cache.append(1)


class Shuffled(random.Random):
    def __init__(self):
        self.cards = [1, 2]

    def mix(self):
        self.shuffle(self.cards)


class Nested(random.Random):
    def __init__(self):
        self.hands = {"ann": []}

    def deal(self):
        self.hands["ann"].append(1)


class Assigned(random.Random):
    def __init__(self):
        self.counts = [0]

    def count(self):
        self.counts[0] += 1


class Given(random.Random):
    def __init__(self, SIDES=6):
        self.sides = SIDES


class Drawn(random.Random):
    def __init__(self):
        self.secret = random.random()


class HandedOn(random.Random):
    def __init__(self):
        self.count = 0

    def throw(self, note):
        note(self)


class Computed(random.Random):
    def __init__(self):
        self.count = 0

    def throw(self):
        self.__dict__["count"] += 1


class Aliased(random.Random):
    def throw(self):
        me = self
        me.count = 1


class Hidden(random.Random):
    def throw(self):
        self.__last = self.random()


@pytest.mark.parametrize("cls", [Hidden, Shuffled, Nested, Assigned, Given, Drawn, HandedOn, Computed, Aliased])
def test_attribute_that_a_load_may_change_is_refused(cls):
    with pytest.raises(ClassRefused, match="would lose"):
        replicated(cls)._shared_info.check_call("call", ("random",))


@pytest.mark.usefixtures("group")
def test_constants_from_init_work_and_cannot_be_assigned():
    words = private(Words)
    with pytest.raises(IndexError):
        words.choice([])
    assert words.draw()[1:] == ("word 0", 3, True)
    with pytest.raises(ClassRefused, match=r"would lose"):
        words.sides = 8
    assert words.sides == SIDES


@pytest.mark.parametrize("cls", [Marker, Forgetful])
def test_attributes_of_others_and_those_that_setstate_makes_are_allowed(cls):
    cls._shared_info.check_call("call", ("random",))
    with pytest.raises(ClassRefused, match="would lose"):
        cls._shared_info.check_call("call", (f"{ATTRIBUTE}cache=",))


@pytest.mark.usefixtures("group")
def test_attributes_beside_reduce_of_library_are_refused():
    raffle = private(Raffle)
    for draw in raffle.draw, lambda tickets: asyncio.run(awaited(raffle).draw(tickets)):
        with pytest.raises(ClassRefused, match=r"would lose winners.*Keep a Random on self.*version.*upgrade"):
            draw("a")
    assert raffle.winners == []


@pytest.mark.usefixtures("group")
def test_library_object_on_self_keeps_attributes():
    raffle = private(CuredRaffle)
    raffle.draw("a")
    with pytest.raises(IndexError):
        raffle.draw("")
    assert raffle.winners == ["a"]


@pytest.mark.parametrize("cls", [Dice, CountingDice, SavedDice, Samples, Buffer])
def test_subclass_that_can_lose_no_attribute_is_not_refused(cls):
    assert cls._shared_info.refusal is None


def test_stored_object_of_refused_class_can_be_read_and_upgraded(shop):
    edits = [
        ("@replicated", "import random\nfrom dthreading.objects import reads\n@replicated"),
        ("class Shop:", "class Shop(random.Random):"),
        ("self.items = {}", "super().__init__(); self.items = {}"),
        method("@reads\n    def state(self): return self.getstate()"),
    ]
    with mock.patch("dthreading.objects.proxy_classes.refusal_of_reduce", return_value=None):
        shop("", *edits).seed(7)
    state = random.Random(7).getstate()
    assert shop("", *edits).state() == state
    cured = shop(
        "version=2",
        *edits,
        method("def __reduce__(self): return type(self), (), (self.getstate(), self.items)"),
        method(
            "def __setstate__(self, state):\n"
            "        if len(state) == 2: state, self.items = state\n"
            "        self.setstate(state)"
        ),
        method("def upgrade(self, old): self.items = {}"),
    )
    cured.add("tea", 250)
    with pytest.raises(KeyError):
        cured.price("rum")
    assert (cured.state(), cured.price("tea")) == (state, 250)
