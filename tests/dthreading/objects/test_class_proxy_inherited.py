# SPDX-License-Identifier: Apache-2.0
"""The methods that a class inherits from C, and loops over items that need a pickle."""

import io
import pickle
import random
from argparse import Namespace
from array import array

import msgpack
import numpy as np
import pytest

from dthreading._client.session.calls import CALL
from dthreading.objects import private, replicated
from replicas.classes.failures import CallRefused
from replicas.classes.methods import Methods
from tests.internals import implementation_of


@replicated
class Dice(random.Random): ...


@replicated
class Table(dict): ...


@replicated
class Book:
    def __iter__(self):
        return iter([Namespace(page=page) for page in range(3)])

    def each(self):
        yield from self


class Grid(np.ndarray):
    key = str.lower


class Text(io.StringIO): ...


@replicated
class Numbers(array):
    def __new__(cls):
        return super().__new__(cls, "i")

    def add(self, number):
        self.append(number)
        return self.tolist()


class Form(dict):
    _fields = ()  # with this attribute, earlier releases have accepted a subclass of dict

    def get(self, key):
        return [key]


pytestmark = pytest.mark.usefixtures("group")


def test_random_has_its_own_methods():
    dice, plain = private(Dice, 42), random.Random(42)
    assert dice.random() == plain.random()
    assert dice.getrandbits(70) == plain.getrandbits(70)
    assert dice.randint(1, 6) == plain.randint(1, 6)


@pytest.mark.parametrize(
    ("cls", "name"),
    [
        *[(Grid, name) for name in ("tofile", "dump", "key", "__len__", "__eq__")],
        (Text, "write"),
        *[(Form, name) for name in ("clear", "__setitem__", "__eq__", "__str__")],
        *[(random.Random, name) for name in ("__eq__", "__str__", "__setstate__", "random=")],
        *[(dict, name) for name in ("__init__", "__reduce_ex__", "__setattr__", "__getattribute__", "clear=")],
    ],
)
def test_other_methods_in_c_cannot_be_called(cls, name):
    with pytest.raises(CallRefused, match="has no method"):
        Methods(cls).find(name)


def test_error_for_other_method_in_c_names_cure():
    numbers = private(Numbers)
    with pytest.raises(TypeError, match="inherited from array, which is written in C: give Numbers a method"):
        numbers.append(1)
    assert numbers.add(1) == [1]


def test_dict_that_earlier_releases_accepted_is_no_container():
    form = private(replicated(Form))
    form.get(1).append(2)
    assert (bool(form), {form: 1}[form]) == (True, 1)


def test_attribute_does_not_take_the_place_of_inherited_method():
    dice = random.Random(1)
    dice.random = lambda: "the attribute"
    assert Methods(random.Random).find("random").invoke(dice, [(), {}]) == random.Random(1).random()


@pytest.mark.parametrize("name", ["+update", "+update?", "+__eq__", "+.label="])
def test_worker_refuses_pickle_as_argument(name):
    table = private(Table)
    arguments = msgpack.packb([msgpack.ExtType(4, pickle.dumps([{"a": 1}])), {}])
    with pytest.raises(TypeError, match="a value of extension type 4"):
        implementation_of(table).ask("call", (name, arguments), CALL)
    assert table == {}


def test_loop_gets_items_that_need_a_pickle():
    assert [item.page for item in private(Book)] == [0, 1, 2]


def test_generator_of_such_items_is_a_tuple_until_next_is_called():
    items = private(Book).each()
    assert (len(items), items[1].page, len([*zip(items, items, strict=True)])) == (3, 1, 3)
    assert pickle.loads(pickle.dumps(items)) == tuple(items)
    items = private(Book).each()
    assert (next(items).page, [item.page for item in items], next(items, None)) == (0, [1, 2], None)
