# SPDX-License-Identifier: Apache-2.0
"""Finds out whether a method has changed its arguments, which are copies, for a caller with DTHREADING_EXPLAIN."""

from collections.abc import Iterator
from contextlib import suppress
from inspect import Parameter
from typing import Any

from dthreading.wire.classes.data import SCALARS, DataCodec, NotPlain

__all__ = ["ArgumentWatch"]


class ArgumentWatch:
    """Remembers the arguments of a call before the method runs. `values` has one for each parameter."""

    def __init__(self, parameters: list[Parameter], values: list[object], codec: DataCodec) -> None:
        self._codec = codec
        self._pickles: list[tuple[object, bytes]] = []
        for argument in _passed(parameters, values):
            if type(argument) not in SCALARS:
                with suppress(NotPlain):
                    codec.dumps(argument)  # refuses an iterator, which the caller has exhausted too
                    self._pickles.append((argument, codec.dumps_pickled(argument)))

    def has_lost_change(self, result: object) -> bool:
        """Whether an argument has changed, other than one that the method returns, alone or in a tuple."""
        returned = {id(result)}
        if isinstance(result, tuple):
            returned.update(map(id, result))
        compared = [(argument, before) for argument, before in self._pickles if id(argument) not in returned]
        try:
            # Unlike `dumps`, a pickle visits each object once, however the method has linked them.
            return any(self._codec.dumps_pickled(argument) != before for argument, before in compared)
        except NotPlain:  # it could be pickled before
            return True


def _passed(parameters: list[Parameter], values: list[Any]) -> Iterator[object]:
    """The single arguments, without the defaults, which are not the caller's."""
    for parameter, value in zip(parameters, values, strict=True):
        if parameter.kind is Parameter.VAR_POSITIONAL:
            yield from value
        elif parameter.kind is Parameter.VAR_KEYWORD:
            yield from value.values()
        elif value is not parameter.default:
            yield value
