# SPDX-License-Identifier: Apache-2.0
"""A lock refuses to decorate anything whose body would not run while the lock is held."""

import contextlib
import functools

import pytest

import dthreading

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")


async def coroutine():
    pass


def generator():
    yield


async def asynchronous_generator():
    yield


class Handler:
    async def __call__(self):
        pass


@pytest.mark.parametrize(
    "function", [coroutine, generator, asynchronous_generator, functools.partial(coroutine), Handler()]
)
def test_decorator_refuses_function_whose_body_runs_later(function):
    for decorator in (dthreading.Lock(), dthreading.Semaphore().within(0)):
        with pytest.raises(TypeError, match="runs after the call has returned"):
            decorator(function)


@pytest.mark.parametrize("function", [lambda: coroutine(), contextlib.contextmanager(generator)])  # noqa: PLW0108
def test_call_raises_if_wrapper_hides_that_body_runs_later(function):
    with pytest.raises(TypeError, match="runs after the call has returned"):
        dthreading.Lock()(function)()


def test_wrapper_that_exhausts_generator_is_accepted():
    assert dthreading.Lock()(functools.wraps(generator)(lambda: list(generator())))() == [None]


@pytest.mark.parametrize("other", [5, Handler, staticmethod(print), classmethod(print), property(print)])
def test_decorator_refuses_what_is_not_a_function(other):
    with pytest.raises(TypeError, match="a lock decorates"):
        dthreading.Lock()(other)
