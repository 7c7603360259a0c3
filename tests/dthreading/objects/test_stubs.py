# SPDX-License-Identifier: Apache-2.0
"""The stubs that take the place of a class's methods in a calling process."""

import inspect

import pytest

from dthreading.objects.class_info import stub

DEFAULT = object()


def put(self, job, /, priority=DEFAULT, *more, method, wait=False, **named):
    """Adds a job."""


class Caller:
    put = stub(put, "the method")

    def _shared_call(self, method, values):
        return method, values


def test_stub_passes_one_value_for_each_parameter():
    assert Caller().put("a", method=1) == ("the method", ["a", DEFAULT, (), 1, False, {}])
    assert Caller().put("a", 2, 3, method=1, wait=True, job=4) == ("the method", ["a", 2, (3,), 1, True, {"job": 4}])


def test_wrong_arguments_raise_pythons_own_error():
    with pytest.raises(TypeError, match=r"^put\(\) missing 1 required keyword-only argument: 'method'"):
        Caller().put("a")


def test_stub_has_signature_and_docstring_of_method():
    assert (inspect.signature(Caller.put), Caller.put.__doc__) == (inspect.signature(put), "Adds a job.")
