# SPDX-License-Identifier: Apache-2.0
"""Finds two cases in which a call leaves its object in another state than plain Python would, for a caller who asks.

An exception undoes the changes of its method. A generator is run to its end, although its caller may stop earlier.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from types import GeneratorType

from replicas.classes.images import Image

__all__ = ["ObjectWatch"]


class ObjectWatch:
    """Observes one run of a method on the object of `image`."""

    def __init__(self, image: Image) -> None:
        self._image = image
        self.has_undone_change = False
        """Whether the method has changed the object, and then failed."""
        self._is_generator = False
        self._root_at_first_item: bytes | None = None

    def observed(self, result: object) -> object:
        """Returns the method's result, or a generator with the same items."""
        if type(result) is not GeneratorType:
            return result
        self._is_generator = True
        return self._items_of(result)

    def _items_of(self, generator: Iterator[object]) -> Iterator[object]:
        yield from islice(generator, 1)
        self._root_at_first_item = self._image.preview_root()
        yield from generator

    def note_failure(self) -> None:
        """Call this before a failed method is rolled back."""
        self.has_undone_change = self._image.differs_from_capture()

    def may_have_changed_after_first_item(self) -> bool:
        """Call this once a change has been captured. A change before the first item happens in any plain loop too.

        Without a preview of the state at that item, any change counts: a needless warning is better than lost items.
        """
        return self._is_generator and self._root_at_first_item != self._image.root
