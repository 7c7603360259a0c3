# SPDX-License-Identifier: Apache-2.0
"""NumPy's arrays and scalars as plain data: element type, shape and bytes. NumPy is imported only to read them."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import Any, Final

__all__ = ["TAG", "is_numpy", "is_python_scalar", "read", "written"]

TAG: Final = "ndarray"


def is_numpy(value: Any) -> bool:
    """Whether it is a scalar or an array, of no subclass, and holds no Python objects."""
    numpy = sys.modules.get("numpy")
    if numpy is None or not (type(value) is numpy.ndarray or isinstance(value, numpy.generic)):
        return False
    return not value.dtype.hasobject


def is_python_scalar(value: Any) -> bool:
    """Whether NumPy's value is a scalar whose `item()` is an equal bool, number, string or bytes."""
    return type(value).__name__ != "ndarray" and value.dtype.kind in "biufcSU" and type(value.item()) is not type(value)


def written(value: Any) -> tuple[Any, ...]:
    """Its tag and parts. A scalar has no shape."""
    numpy = sys.modules["numpy"]
    array = numpy.asarray(value)
    shape = array.shape if array is value else None
    return TAG, numpy.lib.format.dtype_to_descr(array.dtype), shape, array.tobytes()


def read(element: Any, shape: tuple[int, ...] | None, data: bytes) -> Any:
    """The inverse. `frombuffer` refuses element types that hold Python objects."""
    numpy = import_module("numpy")
    flat = numpy.frombuffer(bytearray(data), numpy.lib.format.descr_to_dtype(element))
    return flat[0] if shape is None else flat.reshape(shape)
