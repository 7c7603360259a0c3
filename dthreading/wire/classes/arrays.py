# SPDX-License-Identifier: Apache-2.0
"""NumPy's arrays and scalars as plain data: element type, shape and bytes. NumPy is imported only to read them."""

import sys
from importlib import import_module
from typing import Any, Final

__all__ = ["TAG", "is_numpy", "is_python_scalar", "read", "write"]

TAG: Final = "ndarray"
"""The tag that marks these values in the encoding of `data.py`."""

_PYTHON_KINDS: Final = "biufcSU"
"""The `dtype.kind` of booleans, signed and unsigned integers, floats, complex numbers, bytes and strings."""


def is_numpy(value: Any) -> bool:
    """Whether `value` is a NumPy scalar or an `ndarray` (not a subclass) that holds no Python objects."""
    numpy = sys.modules.get("numpy")
    if numpy is None:  # no NumPy value can exist before the module is imported
        return False
    is_array_or_scalar = type(value) is numpy.ndarray or isinstance(value, numpy.generic)
    return is_array_or_scalar and not value.dtype.hasobject


def is_python_scalar(value: Any) -> bool:
    """Whether a value that `is_numpy` accepts is a scalar whose `item()` is an equal bool, number, string or bytes."""
    numpy = sys.modules["numpy"]
    if type(value) is numpy.ndarray or value.dtype.kind not in _PYTHON_KINDS:
        return False
    return type(value.item()) is not type(value)  # Python has no type for a long double


def write(value: Any) -> tuple[object, ...]:
    """Encodes a value that `is_numpy` accepts as `TAG` and the arguments for `read`. A scalar's shape is None."""
    numpy = sys.modules["numpy"]
    array = numpy.asarray(value)
    shape = array.shape if type(value) is numpy.ndarray else None
    return TAG, numpy.lib.format.dtype_to_descr(array.dtype), shape, array.tobytes()


def read(element_type: object, shape: tuple[int, ...] | None, data: bytes) -> object:
    """The inverse of `write`. `frombuffer` refuses element types that hold Python objects."""
    numpy = import_module("numpy")
    writable = bytearray(data)  # an array over `bytes` would be read-only
    flat = numpy.frombuffer(writable, numpy.lib.format.descr_to_dtype(element_type))
    if shape is None:
        return flat[0]
    return flat.reshape(shape)
