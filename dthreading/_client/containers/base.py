# SPDX-License-Identifier: Apache-2.0
"""The base class of all containers: their initial content, and how a thread makes the calls of their operations."""

from __future__ import annotations

from collections.abc import Callable
from types import CoroutineType, GenericAlias
from typing import TYPE_CHECKING, Any, Final, TypeVar

from dthreading._client import loader as _loader  # noqa: F401 - makes forks know of unpickled containers
from dthreading._client.containers import copies, keys, nested, parts, procedures, sources, steps, turns, values
from dthreading._client.containers.steps import WHOLE, Row, Step, Steps
from dthreading._client.process import pending_writes
from dthreading._client.proxies.proxy import Proxy
from dthreading.errors import ItemUnreadable
from dthreading.wire.kinds.containers import pack_strings
from dthreading.wire.limits import ITEM_BYTES_MAX
from dthreading.wire.messages import Lifetime
from dthreading.wire.values import Serializer, decode_item

__all__ = ["MISSING", "Container", "holds"]

T = TypeVar("T")

MISSING: Final[Any] = object()
"""The default of an argument for which None is a value."""

PICKLED_INITIAL_BYTES_MAX: Final = 4096
"""The largest initial content that is in each pickle of a container. A private one writes more at once."""


def holds(predicate: Callable[[Any], object], value: object) -> bool:
    """The predicate's result."""
    return bool(_not_coroutine(predicate(value), "the predicate of wait_for()"))


def _not_coroutine(result: T, of: str) -> T:
    if isinstance(result, CoroutineType):
        result.close()
        raise TypeError(f"{of} must be a plain function, not a coroutine function")
    return result


class Container(Proxy):
    """The base of the containers of threads and of coroutines."""

    __slots__ = ("__dict__",)
    _proxy_probe = ("size", ())
    _proxy_serializer: Serializer | None = None

    if not TYPE_CHECKING:
        __class_getitem__ = classmethod(
            GenericAlias
        )  # `Generic` would put a frame between a constructor and its caller

        def __setattr__(self, name: str, value: Any) -> None:
            """Refuses an unknown attribute, which would stay in this process. A subclass may have any."""
            cls = type(self)
            if not name.startswith("_") and not hasattr(cls, name) and cls.__module__.split(".")[0] == "dthreading":
                raise AttributeError(f"{cls.__name__!r} object has no attribute {name!r}, and would not share it")
            super().__setattr__(name, value)

    def __init_subclass__(cls, **keywords: Any) -> None:
        """Lets the error for a wrong call of a constructor name the public class."""
        super().__init_subclass__(**keywords)
        if cls.__module__.startswith("dthreading.") and (init := vars(cls).get("__init__")):
            getattr(init, "__wrapped__", init).__qualname__ = f"{cls.__name__.removesuffix('Base')}.__init__"

    def __reduce_ex__(self, protocol: Any) -> tuple[Any, ...]:
        """Leaves out large initial content, which the group has by then."""
        revive, (cls, group, (namespace, name, kind, arguments, lifetime), state) = super().__reduce_ex__(protocol)
        if arguments and len(arguments[0][0]) > PICKLED_INITIAL_BYTES_MAX:
            arguments = ()
        return revive, (cls, group, (namespace, name, kind, arguments, lifetime), state)

    def __deepcopy__(self, memo: object) -> Any:
        return self._proxy_run(self._proxy_copy())

    def _getvalue(self) -> Any:
        """A plain copy, as from a proxy of `multiprocessing`."""
        return self.__deepcopy__(None)

    def _proxy_copy(self) -> Steps[Any]:
        raise NotImplementedError

    # --- keys and values as bytes

    def _proxy_set_serializer(self, serializer: Serializer | None) -> None:
        if serializer is not None:
            if not values.is_serializer(serializer):
                raise TypeError(f"serializer= needs the methods dumps and loads, which {serializer!r} lacks")
            self._proxy_serializer = serializer

    def _proxy_encode_value(self, value: object) -> bytes:
        return values.encode(value, self._proxy_serializer)

    def _proxy_decode(self, body: bytes) -> Any:
        return decode_item(body, self._proxy_serializer)

    def _proxy_key(self, key: object) -> bytes:
        return keys.encode_key(key, self._proxy_serializer)

    def _proxy_decode_key(self, key: bytes) -> Any:
        return keys.decode_key(key, self._proxy_serializer)

    # --- calls

    def _proxy_set_initial(self, strings: list[bytes]) -> None:
        """Sets the initial content. As a rule it travels with the attachment, so that a constructor does no I/O."""
        if not strings:
            return
        batch, target = pack_strings(strings), self._proxy_target
        if len(batch) <= (PICKLED_INITIAL_BYTES_MAX if target.lifetime == Lifetime.PRIVATE else ITEM_BYTES_MAX):
            target.arguments = ((batch,),)  # a bare string counts as a name, and replicas disconnect at a long one
        else:
            self._proxy_run(steps.update(strings, only_first=True))

    def _proxy_run(self, work: Steps[T]) -> T:
        """Makes the calls of an operation, and returns its result. It blocks the thread."""
        if pending_writes.sources:
            pending_writes.write()
        return self._proxy_drive(work)

    def _proxy_write_pending(self) -> None:
        """`_proxy_run` has done that, and this call may be the write itself."""

    def _proxy_drive(self, work: Steps[T]) -> T:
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

    def _proxy_rows(self, where: slice = WHOLE) -> Steps[list[Row]]:
        """The entries in a slice without a step, at one moment."""
        if where == WHOLE:
            nested.write_inserted(self)
        elif not nested.write_inserted(self, rows := (yield from steps.snapshot(where)).rows):
            return rows
        return (yield from steps.snapshot(where)).rows

    def _proxy_clear(self) -> Steps[None]:
        yield from steps.cut()
        nested.release(self)

    # --- operations on one entry

    def _proxy_get(self, place: steps.Place) -> Steps[Any]:
        """The value at that place, or MISSING."""
        written: set[sources.Source] = set()
        key = id(written)  # not in `finally`, where an interrupt could follow the call and skip the removal
        try:
            sources.reads[key] = written
            row = yield from steps.fetch(place)
            if row is not None and pending_writes.held and nested.write_inserted(self, [row]):
                row = yield from steps.fetch(place)
            return MISSING if row is None else nested.load(self, row)
        finally:
            sources.reads.pop(key, None)

    def _proxy_set(self, key: bytes, value: object) -> Steps[None]:
        row = yield from steps.store(key, self._proxy_encode_value(value))
        assert row is not None
        nested.stored(self, row, value)

    def _proxy_write_inserted(self, place: steps.Place) -> Steps[None]:
        """Writes the changes of the objects that the program has put into that entry."""
        if pending_writes.held and nested.has_values(self) and (found := (yield from steps.fetch(place))):
            nested.write_inserted(self, [found])

    def _proxy_pop_row(self, place: steps.Place) -> Steps[Row | None]:
        yield from self._proxy_write_inserted(place)
        return (yield from steps.pop(place))

    def _proxy_popped(self, row: Row) -> Any:
        """The value of an entry that was removed."""
        try:
            return nested.popped(self, row)
        except Exception as error:
            what = f"a value was removed from {self._proxy_target} and cannot be read here"
            raise ItemUnreadable(f"{what} (its bytes are this error's `payload`): {error!r}", row.value) from error

    def _proxy_change(
        self, place: steps.Place, function: Callable[[Any], Any], missing: Callable[[], Any]
    ) -> Steps[Any]:
        """Applies `function` atomically. `missing` returns the value of a missing entry, or raises."""
        follow, result = None, None

        def changed(row: Row | None) -> bytes:
            nonlocal follow, result
            value = self._proxy_decode(body := self._proxy_encode_value(missing()) if row is None else row.value)
            follow = None if row is None or type(value) in parts.SCALARS else nested.follow_change(self, row, value)
            result = _not_coroutine(function(value), "the function of change()")
            if result is None and procedures.is_none_by_mistake(function, value, self._proxy_decode(body)):
                raise TypeError(
                    f"the function of change() edits its {type(value).__name__} in place and returned None: return"
                    " the new value. To store None, return it without editing the argument"
                )
            return self._proxy_encode_value(result)

        yield from self._proxy_write_inserted(place)
        row = yield from turns.modify(place, changed, self._proxy_target.name)
        if follow is not None:
            follow(row, result)
        return nested.load(self, row)

    def _proxy_wait_for(
        self, key: bytes, predicate: Callable[[Any], object] | None, timeout: float | None
    ) -> Steps[Any]:
        def judge(rows: list[Row]) -> list[Any]:
            loaded = [nested.load(self, row) for row in rows]
            return [value for value in loaded if predicate is None or holds(predicate, value)]

        yield from self._proxy_write_inserted(key)
        return (yield from steps.wait_for(key, judge, timeout))

    def __repr__(self) -> str:
        size = self._proxy_peek("size")
        return self._proxy_repr("unknown" if size is None else f"size={size}")
