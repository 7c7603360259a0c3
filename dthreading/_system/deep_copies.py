# SPDX-License-Identifier: Apache-2.0
"""What `copy.deepcopy` does with an object that has no `__deepcopy__`, for the methods that want that in some cases."""

from typing import Any, Final
lazy import copy

__all__ = ["COPY_PROTOCOL", "copy_by_reduction"]

COPY_PROTOCOL: Final = 4
"""What `copy` passes to `__reduce_ex__`."""


def copy_by_reduction(original: object, reduction: Any, memo: dict[int, Any]) -> Any:
    """Makes a deep copy from the result of the object's `__reduce_ex__`."""
    # No public function enters the copy into `memo` before it copies the state, which may refer to the object.
    return copy._reconstruct(original, memo, *reduction)  # type: ignore[attr-defined]  # noqa: SLF001
