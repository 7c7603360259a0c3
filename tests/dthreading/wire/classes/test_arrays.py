# SPDX-License-Identifier: Apache-2.0
"""NumPy's arrays and scalars as plain data."""

import numpy as np
import pytest

from dthreading.wire.classes.data import is_numpy, is_python_scalar, read_numpy, write_numpy


@pytest.mark.parametrize(
    "value",
    [np.arange(6).reshape(2, 3).T, np.arange(9)[::3], np.array(3, dtype=">i2"), np.zeros((0, 3)), np.float32(0.5)],
    ids=["transposed", "strided", "no dimensions", "empty", "scalar"],
)
def test_value_round_trips(value):
    _, *parts = write_numpy(value)
    found = read_numpy(*parts)
    assert (type(found), found.dtype, found.shape) == (type(value), value.dtype, value.shape)
    assert np.array_equal(found, value)


def test_is_numpy_excludes_subclasses_and_arrays_of_objects():
    assert is_numpy(np.zeros(1))
    assert is_numpy(np.int8(1))
    assert not any(map(is_numpy, [[1], np.zeros(1).view(np.recarray), np.array([None])]))


def test_is_python_scalar_excludes_arrays_and_dates():
    assert all(map(is_python_scalar, [np.True_, np.uint64(1), np.float32(1), np.str_("a")]))
    assert not any(map(is_python_scalar, [np.array(1), np.datetime64("2020-01-01")]))


def test_read_refuses_element_type_of_objects():
    with pytest.raises(ValueError, match="OBJECT"):
        read_numpy("|O", (1,), bytes(8))
