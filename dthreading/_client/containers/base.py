# SPDX-License-Identifier: Apache-2.0
"""The base class of all containers: their initial content, and how a thread makes the calls of their operations."""

from __future__ import annotations

from collections.abc import Callable
from types import CoroutineType, GenericAlias
from typing import TYPE_CHECKING, Any, Final, TypeVar

from dthreading._client import loader as _loader  # noqa: F401 - makes forks know of unpickled containers
from dthreading._client.containers import copies, nested, steps
from dthreading._client.containers.steps import Row, Step, Steps
from dthreading._client.proxies.proxy import Proxy
from dthreading.errors import ItemUnreadable
from dthreading.wire.kinds.containers import pack_strings
from dthreading.wire.limits import ITEM_BYTES_MAX
from dthreading.wire.messages import Lifetime
from dthreading.wire.values import decode_item, encode_item

__all__ = ["MISSING", "Container", "holds"]

T = TypeVar("T")

MISSING: Final[Any] = object()
"""The default of an argument for which None is a value."""

PRIVATE_INITIAL_BYTES_MAX: Final = 4096
"""The largest initial content that a private container keeps until its first use. It is in each pickle of it."""


def holds(predicate: Callable[[Any], object], value: object) -> bool:
    """The predicate's result. A coroutine is refused, since it would always be true."""
    result = predicate(value)
    if isinstance(result, CoroutineType):
        result.close()
        raise TypeError("the predicate of wait_for() must be a plain function, not a coroutine function")
    return bool(result)


class Container(Proxy):
    """The base of the containers of threads and of coroutines."""

    __slots__ = ("__dict__",)
    _proxy_probe = ("size", ())

    if not TYPE_CHECKING:
        __class_getitem__ = classmethod(
            GenericAlias
        )  # `Generic` would put a frame between a constructor and its caller

    def _proxy_set_initial(self, strings: list[bytes]) -> None:
        """Sets the initial content. As a rule it travels with the attachment, so that a constructor does no I/O."""
        if not strings:
            return
        batch, target = pack_strings(strings), self._proxy_target
        if len(batch) <= (PRIVATE_INITIAL_BYTES_MAX if target.lifetime == Lifetime.PRIVATE else ITEM_BYTES_MAX):
            target.arguments = ((batch,),)  # a bare string counts as a name, and replicas disconnect at a long one
        else:
            self._proxy_run(steps.update(strings, only_first=True))

    def _proxy_run(self, work: Steps[T]) -> T:
        """Makes the calls of an operation, and returns its result. It blocks the thread."""
        try:
            step = next(work)
            while True:
                try:
                    answer = self._proxy_step(step)
                except BaseException as error:  # noqa: BLE001 - the operation cleans up, and raises it again
                    step = work.throw(error)
                else:
                    step = work.send(answer)
        except StopIteration as done:
            result: T = done.value
            return result

    def _proxy_step(self, step: Step) -> Any:
        if copies.watched:
            copies.check()
        return self._proxy_call(*step).value

    # --- operations on one entry

    def _proxy_get(self, place: steps.Place) -> Steps[Any]:
        """The value at that place, or MISSING."""
        row = yield from steps.fetch(place)
        return MISSING if row is None else nested.load(self, row)

    def _proxy_set(self, key: bytes, value: object) -> Steps[None]:
        row = yield from steps.store(key, nested.encode(value))
        assert row is not None
        nested.note_stored(self, row, value)

    def _proxy_popped(self, row: Row) -> Any:
        """The value of an entry that was removed."""
        try:
            return decode_item(row.value)
        except Exception as error:
            what = f"a value was removed from {self._proxy_target} and cannot be read here"
            raise ItemUnreadable(f"{what} (its bytes are this error's `payload`): {error!r}", row.value) from error

    def _proxy_change(
        self, place: steps.Place, function: Callable[[Any], Any], missing: Callable[[], Any]
    ) -> Steps[Any]:
        """Applies `function` atomically. `missing` returns the value of a missing entry, or raises."""

        def changed(row: Row | None) -> bytes:
            value = decode_item(encode_item(missing()) if row is None else row.value)
            before = value if type(value) in nested.SCALARS else encode_item(value)
            result = function(value)
            if result is None and before is not value and encode_item(value) != before:
                raise TypeError("the function of change() changed its argument and returned None: return the new value")
            return nested.encode(result)

        return nested.load(self, (yield from steps.modify(place, changed)))

    def _proxy_wait_for(
        self, key: bytes, predicate: Callable[[Any], object] | None, timeout: float | None
    ) -> Steps[Any]:
        def judge(rows: list[Row]) -> list[Any]:
            values = [nested.load(self, row) for row in rows]
            return [value for value in values if predicate is None or holds(predicate, value)]

        return steps.wait_for(key, judge, timeout)

    def __repr__(self) -> str:
        size = self._proxy_peek("size")
        return self._proxy_repr("unknown" if size is None else f"size={size}")
