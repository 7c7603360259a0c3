# SPDX-License-Identifier: Apache-2.0
"""A cache backend for Django: `CACHES = {"default": {"BACKEND": "dthreading.django.Cache"}}`."""

from __future__ import annotations

import functools
import pickle
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

import dthreading

__all__ = ["Cache"]


@functools.cache
def _entries(name: str) -> dthreading.Dict[str, Any]:
    """One proxy for each name, since Django makes a backend for each thread and each asynchronous request."""
    return dthreading.Dict(name=name)


def _dumps(value: object) -> bytes:
    """Pickled here, so that a cached list or dict is a plain copy when it is read."""
    return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)


def _loads(stored: bytes) -> Any:
    return pickle.loads(stored)  # noqa: S301 - written by a client of the same group


class Cache(BaseCache):  # type: ignore[misc]
    """A cache in the `Dict` that `LOCATION` names, by default "django cache". `add` and `incr` are atomic."""

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        super().__init__(params)
        self._name = location or "django cache"

    def _call(self, method: str, *arguments: Any) -> Any:
        """Calls a method of the Dict. The cache begins anew if an operator has deleted that."""
        try:
            return getattr(_entries(self._name), method)(*arguments)
        except dthreading.ObjectGone:
            _entries.cache_clear()
            return getattr(_entries(self._name), method)(*arguments)

    def _ttl(self, timeout: Any) -> float | None:
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else max(seconds, 0)

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        """Return the value of `key`, or `default`."""
        stored = self._call("get", self.make_and_validate_key(key, version))
        return default if stored is None else _loads(stored)

    def set(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        """Store `value` for `timeout` seconds."""
        self._call("set", self.make_and_validate_key(key, version), _dumps(value), self._ttl(timeout))

    def add(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Store `value` if `key` is missing, and return whether it was."""
        return bool(self._call("add", self.make_and_validate_key(key, version), _dumps(value), self._ttl(timeout)))

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """Give `key` a new timeout, and return whether it exists."""
        return bool(self._call("touch", self.make_and_validate_key(key, version), self._ttl(timeout)))

    def delete(self, key: str, version: int | None = None) -> bool:
        """Remove `key`, and return whether it existed."""
        try:
            self._call("__delitem__", self.make_and_validate_key(key, version))
        except KeyError:
            return False
        return True

    def has_key(self, key: str, version: int | None = None) -> bool:
        """Whether `key` exists."""
        return bool(self._call("__contains__", self.make_and_validate_key(key, version)))

    def incr(self, key: str, delta: int = 1, version: int | None = None) -> Any:
        """Add `delta` to the value, which keeps its timeout. Raises ValueError if `key` is missing."""
        full_key = self.make_and_validate_key(key, version)
        try:
            return _loads(self._call("change", full_key, lambda stored: _dumps(_loads(stored) + delta)))
        except KeyError:
            raise ValueError(f"Key '{key}' not found") from None

    async def aincr(self, key: str, delta: int = 1, version: int | None = None) -> Any:
        """As `incr`. Django's own would read and then write."""
        return await sync_to_async(self.incr, thread_sensitive=True)(key, delta, version)

    def clear(self) -> None:
        """Remove all entries."""
        self._call("clear")
