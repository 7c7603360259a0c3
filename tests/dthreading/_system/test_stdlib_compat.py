# SPDX-License-Identifier: Apache-2.0
"""A method that a class has gained hides nothing that a user's subclass already has under its name."""

import pytest

import dthreading
from dthreading import asyncio, queue

LOCKS = [dthreading.Lock, dthreading.RLock, dthreading.ReadWriteLock, asyncio.Lock, asyncio.ReadWriteLock]


@pytest.fixture(params=LOCKS, ids=lambda cls: f"{cls.__module__}.{cls.__name__}")
def lock_class(request, monkeypatch):
    """A class of locks that has gained the method `novelty`."""
    monkeypatch.setattr(request.param, "novelty", lambda _: "ours", raising=False)
    monkeypatch.setattr(request.param, "_dthreading_later_methods", ("novelty",))
    return request.param


@pytest.fixture(params=[{"private": True}, {"name": "orders"}], ids=["private", "shared"])
def placement(request):
    return request.param


class Mixin:
    def novelty(self):
        return "theirs"


def test_plain_subclass_of_lock_gets_added_method(lock_class, placement):
    class Own(lock_class):
        pass

    assert Own(**placement).novelty() == "ours"


def test_later_base_of_lock_takes_precedence(lock_class, placement):
    class Own(lock_class, Mixin):
        pass

    assert Own(**placement).novelty() == "theirs"


def test_own_method_of_lock_takes_precedence_over_later_base(lock_class, placement):
    class Own(lock_class, Mixin):
        def novelty(self):
            return "own"

    assert Own(**placement).novelty() == "own"


def test_class_keywords_reach_later_base_of_lock(lock_class):
    class Labelled:
        def __init_subclass__(cls, label=None):
            cls.label = label

    class Own(lock_class, Labelled, label="orders"):
        pass

    assert Own.label == "orders"


def test_standard_base_of_our_class_does_not_take_precedence(monkeypatch):
    """Its method would act on the private state of a shared lock."""
    monkeypatch.setattr(asyncio.Lock, "_dthreading_later_methods", ("locked",))

    class Own(asyncio.Lock):
        pass

    assert Own.locked is asyncio.Lock.locked


@pytest.mark.parametrize("base", [dthreading.Dict, dthreading.List, dthreading.Lock, queue.Queue, asyncio.Dict])
def test_sentry_hook_of_a_second_base_is_not_hidden(base):
    class Redacted:
        def __sentry_repr__(self):
            return "<redacted>"

    class Tokens(base, Redacted):
        pass

    assert Tokens.__sentry_repr__ is Redacted.__sentry_repr__
