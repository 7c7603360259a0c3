# SPDX-License-Identifier: Apache-2.0
"""The Dict in which Django's cache and the storage for `limits` keep their entries.

`ManyKeys` adds methods that read, write and remove many keys in a few round trips. They are not atomic. Their values
are plain copies, which write no change through.

`FailFastDict` wraps that Dict for a site that can do without its cache. Each method has a deadline, and once an outage
is known, methods fail at once. Otherwise every request would hang until the group is back.
"""

import functools
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from operator import length_hint
from typing import Any, Final
lazy import asyncio

from dthreading._client.containers import operations, read_modify_write
from dthreading._client.containers.base import ttl_in_us
from dthreading._client.containers.mappings import Dict, DictProxy
from dthreading._client.containers.operations import Step, Steps
from dthreading._client.handles.durations import Duration, in_seconds
from dthreading._client.holds import fencing
from dthreading._client.process import deadlines
from dthreading._client.process.deadlines import deadline
from dthreading._client.session.calls import CALL, READ, Answer, Request
from dthreading._client.transport import runtime
from dthreading._client.transport.client import BYTES_MAX, PIPELINED_CALLS_MAX
from dthreading._client.transport.client import TIMEOUT_MAX as LONGEST_TIMEOUT
from dthreading._client.transport.event_loops import AsyncCall
from dthreading._client.transport.life_cycle import NO_ANSWER
from dthreading._client.transport.outages import failing_fast, is_unconfirmed
from dthreading._system.config_files import seconds_of
from dthreading._system.unpatched import TIMEOUT_MAX
from dthreading.errors import DThreadingError, GroupUnreachable, ObjectGone, OutcomeUnknown
from dthreading.wire.kinds.containers import KEYS_AT_ONCE_MAX, pack_strings
from dthreading.wire.limits import KEY_BYTES_MAX
lazy from dthreading._client.session.calls import Target

# --- many keys at once

_LEFT_OUT: Final = b""
"""Stands in an answer for a large value, which has to be read by itself. No encoded value is empty."""


class ManyKeys(Dict[str, bytes]):
    """A Dict from strings to bytes, with methods for many keys at once."""

    def get_many(self, keys: Iterable[str]) -> dict[str, bytes]:
        """Returns the entries that exist."""
        return self._dthreading_impl.run(get_many_steps(self._dthreading_impl, keys))

    def set_many(
        self, entries: Mapping[str, bytes], ttl: float | None, store: Callable[[Callable[[], None], int], object]
    ) -> None:
        """Sets the entries in their order, in batches.

        `store` gets a function that writes a batch, which it may repeat, and the number of entries up to its end.
        """
        impl = self._dthreading_impl
        ttl_us = ttl_in_us(ttl)
        stored = 0
        pairs = ((impl.encode_key(key), impl.encode_value(value)) for key, value in entries.items())
        for batch in _batches(pairs, PIPELINED_CALLS_MAX, lambda pair: sum(map(len, pair))):
            stored += len(batch)
            store(partial(self._store_batch, batch, ttl_us), stored)

    def delete_many(self, keys: Iterable[str]) -> None:
        """Removes the entries that exist."""
        self._dthreading_impl.run(delete_many_steps(self._dthreading_impl, keys))

    def keep_newest(self, count: int) -> None:
        """Removes all entries but the `count` that were added last. It is idempotent, so callers may race."""
        assert count > 0, "slice(-0) would remove nothing"
        self._dthreading_impl.run(operations.cut(slice(-count)))

    def change_for(self, key: str, function: Callable[[bytes], bytes], ttl: float) -> None:
        """Does what `change` does with the default `b""`, and gives a changed entry a new time to live."""
        self._dthreading_impl.run(change_for_steps(self._dthreading_impl, key, function, ttl))

    def _store_batch(self, batch: list[tuple[bytes, bytes]], ttl_us: int | None) -> None:
        """Writes pairs of an encoded key and value in as few round trips as possible."""
        if len(batch) == 1 or not runtime.may_wait():
            # A large value is alone in its batch, and `store_if` sends it in parts. A thread that must not block
            # cannot use `_call_together`.
            for key, value in batch:
                self._dthreading_impl.run(operations.store_if(key, value, operations.ANY_VERSION, ttl_us))
        elif ttl_us is None:
            self._dthreading_impl.run(operations.update([string for pair in batch for string in pair]))
        else:
            self._call_together("store_for", [(key, ttl_us, value, operations.ANY_VERSION) for key, value in batch])

    def _call_together(self, operation: str, argument_tuples: list[tuple[object, ...]]) -> None:
        """Sends a change for each tuple of arguments, waits for all, and raises the first error."""
        impl = self._dthreading_impl
        outcomes: list[Answer | Exception] = []
        done = threading.Event()

        def collect(outcome: Answer | Exception) -> None:
            outcomes.append(outcome)
            if len(outcomes) == len(argument_tuples):
                done.set()

        if not impl.is_resolved:
            impl.resolve()
        request = fencing.prepare(Request(impl.target, operation, (), CALL))
        calls = [AsyncCall(request._replace(arguments=arguments)) for arguments in argument_tuples]
        for call in calls:
            call.run(collect)
        while not done.wait(deadlines.at_most(LONGEST_TIMEOUT)):
            if runtime.client(request.target.group).is_starting():
                deadlines.restart()
            elif deadlines.has_passed():
                for call in calls:
                    with suppress(DThreadingError):
                        call.check_deadline()
                raise OutcomeUnknown(f"set_many of {impl.target} may have happened, also in part: {NO_ANSWER}")
        for outcome in outcomes:
            if isinstance(outcome, Exception):
                raise outcome


# --- the steps of some methods, which a Dict of coroutines can run too


def get_many_steps(impl: DictProxy, keys: Iterable[str]) -> Steps[dict[str, bytes]]:
    """Returns the entries that exist, for `ManyKeys.get_many`."""
    if not impl.target.known:
        # The first call on an object goes through the log, even if it is a read, and the group's machine version
        # may not allow `values_at` there. So begin with a call that every version has.
        yield from operations.size()
    entries = {}
    for batch in _key_batches(impl, keys):
        values = yield from _fetch_values(batch)
        for key, value in zip(batch, values, strict=True):
            if value is not None:
                entries[impl.decode_key(key)] = impl.decode(value)
    return entries


def delete_many_steps(impl: DictProxy, keys: Iterable[str]) -> Steps[None]:
    """Removes the entries that exist, for `ManyKeys.delete_many`."""
    for batch in _key_batches(impl, keys):
        yield from operations.revise([string for key in batch for string in (key, operations.REMOVED)])


def change_for_steps(impl: DictProxy, key: str, function: Callable[[bytes], bytes], ttl: float) -> Steps[object]:
    """Changes an entry and renews its time to live, for `ManyKeys.change_for`."""

    def apply_function(row: operations.Row | None) -> bytes:
        return impl.encode_value(function(b"" if row is None else impl.decode(row.value)))

    return read_modify_write.modify(impl.encode_key(key), apply_function, impl.name, ttl_us=ttl_in_us(ttl))


def _key_batches(impl: DictProxy, keys: Iterable[str]) -> Iterator[list[bytes]]:
    """Returns the encoded keys, in batches for one call each. Keys that are too long to exist are left out."""
    # Encoding a huge key would raise. Django's KEY_FUNCTION may return other types than str.
    short = (key for key in keys if length_hint(key) <= KEY_BYTES_MAX)
    encoded = (key for key in map(impl.encode_key, short) if len(key) <= KEY_BYTES_MAX)
    return _batches(encoded, KEYS_AT_ONCE_MAX, len)


def _batches[T](items: Iterable[T], max_items: int, size_of: Callable[[T], int]) -> Iterator[list[T]]:
    """Yields lists of at most `max_items` items and `BYTES_MAX` bytes. A larger item is in a list of its own."""
    batch: list[T] = []
    bytes_left = BYTES_MAX
    for item in items:
        size = size_of(item)
        if batch and (len(batch) == max_items or size > bytes_left):
            yield batch
            batch = []
            bytes_left = BYTES_MAX
        batch.append(item)
        bytes_left -= size
    if batch:
        yield batch


def _fetch_values(keys: list[bytes]) -> Steps[list[bytes | None]]:
    """Returns the value of each key, or None for a missing one. Each large value takes further calls."""
    values: list[bytes | None] = []
    while len(values) < len(keys):  # an answer may cover only the first keys
        values += yield Step("values_at", (pack_strings(keys[len(values) :]),), READ)
    for index, key in enumerate(keys):
        if values[index] == _LEFT_OUT:
            row = yield from operations.fetch(key)
            values[index] = None if row is None else row.value
    return values


# --- failing quickly in an outage

POLL_S: Final = 0.01
"""How often a coroutine checks whether a suspected outage is real."""


@functools.cache
def _proxy(name: str, flags: int, cls: type = ManyKeys) -> Any:
    """Returns a proxy that is reused, since Django makes a backend for each thread and async request."""
    entries = cls(name=name)
    named = entries._dthreading_impl.named
    entries._dthreading_impl.set_name(named._replace(flags=named.flags | flags), ())
    return entries


def parse_timeout(option: Duration | str | None) -> float | None:
    """Returns the seconds of the user's option, which may be text such as `500ms`."""
    if option is None:
        return None
    with suppress(TypeError, ValueError):
        seconds = seconds_of(option) if isinstance(option, str) else float(in_seconds(option))
        if 0 < seconds <= TIMEOUT_MAX:
            return seconds
    raise ValueError(f"the option 'timeout' must be a positive number of seconds or None, not {option!r}")


class FailFastDict:
    """Calls the methods of a `ManyKeys` with a deadline, and fails at once during an outage.

    Args:
        name: the Dict's name.
        timeout: the seconds for each method, as `parse_timeout` returns them. None means one lease.
        flags: further flags for the Dict's proxy, such as EVICTS.

    """

    def __init__(self, name: str, timeout: float | None, flags: int = 0) -> None:
        self._flags = flags
        self._name = name
        self._timeout = timeout

    def call(self, method: str, *arguments: object) -> Any:
        """Calls the Dict's method of that name. If an operator has deleted the Dict, retries with a new one."""
        entries = _proxy(self._name, self._flags)
        target = entries._dthreading_impl.target
        with failing_fast(target), deadline(self._seconds(target)):
            try:
                return getattr(entries, method)(*arguments)
            except ObjectGone:
                _proxy.cache_clear()
                return getattr(_proxy(self._name, self._flags), method)(*arguments)

    async def call_async(self, cls: type, method: str, *arguments: object) -> Any:
        """Does what `call` does, for a method of `cls`, which is a Dict for coroutines."""
        entries = _proxy(self._name, self._flags, cls)
        target = entries._dthreading_impl.target
        await _wait_for_confirmation(target)
        try:
            with failing_fast(target, waits=False), deadline(self._seconds(target)):
                try:
                    return await getattr(entries, method)(*arguments)
                except ObjectGone:
                    _proxy.cache_clear()
                    return await getattr(_proxy(self._name, self._flags, cls), method)(*arguments)
        except GroupUnreachable, OutcomeUnknown:
            await _wait_for_confirmation(target)
            raise

    def _seconds(self, target: Target) -> float:
        """Returns the time for one method. Without a limit, a wait for a turn would last as long as an outage."""
        return self._timeout or runtime.client(target.group).settings.lease


async def _wait_for_confirmation(target: Target) -> None:
    """Returns when a suspected outage is over or confirmed."""
    while is_unconfirmed(target):  # noqa: ASYNC110 - the probe is a thread, which knows no event loop
        await asyncio.sleep(POLL_S)
