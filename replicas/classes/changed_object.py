# SPDX-License-Identifier: Apache-2.0
"""Finds two cases in which a call would leave its object in another state than plain Python does.

An exception undoes the changes of its method. A generator is run to its end, although its caller may stop earlier.
"""

import inspect
from collections.abc import Iterator

from replicas.classes.failures import CallRefused
from replicas.classes.images import Image
from replicas.classes.methods import GuardedMethod

__all__ = ["ObjectWatch"]


class ObjectWatch:
    """Observes one run of a method on the object of `image`."""

    has_undone_change = False
    """Whether the method has changed the object, and then failed."""
    _suspect: GuardedMethod | None = None
    """The method, if its generator may have changed the object."""

    def __init__(self, image: Image) -> None:
        self._image = image

    def observed(self, method: GuardedMethod, result: object) -> object:
        """Returns the method's result, or an iterator with the same items."""
        # The iterator of a container has a length, and runs no code. One of the user's classes is sent as it is.
        is_lazy = hasattr(result, "__next__") and not hasattr(result, "__length_hint__")
        if not is_lazy or id(type(result)) in self._image.loaded.names:
            return result
        return self._items_of(method, result)  # type: ignore[arg-type]

    def _items_of(self, method: GuardedMethod, items: Iterator[object]) -> Iterator[object]:
        """What an ordinary method has changed before it returned a generator is allowed, if that can be told apart."""
        before = None if inspect.isgeneratorfunction(method.function) else self._image.preview()
        try:
            yield from items
        finally:
            if before is None or before != self._image.preview():
                self._suspect = method

    def check_generator(self) -> None:
        """Call this after the method, and before the capture. Raises CallRefused if its generator has made a change."""
        if self._suspect is not None and self._image.differs_from_capture():
            raise CallRefused(
                "type",
                f"{self._image.loaded.cls.__name__}.{self._suspect.name}() is or returns a generator that changes the"
                " object, so the call was undone: the group runs a generator to its end, and a loop that stops early"
                " would lose the other items. Return a list instead",
            )

    def note_failure(self) -> None:
        """Call this before a failed method is rolled back."""
        self.has_undone_change = self._image.differs_from_capture()
