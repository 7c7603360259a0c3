# SPDX-License-Identifier: Apache-2.0
"""The base of the public classes of `dthreading.asyncio`: how an object gets its name and becomes shared."""

# ruff: noqa: SLF001, PLC0415 - proxies know each other; the client is imported lazily

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, ClassVar, Final, TypeAlias

from dthreading._client.naming import names
from dthreading._client.process.coroutines import require_loop
from dthreading._system.modules.lazy_import import loading
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from collections.abc import Generator, Iterable


__all__ = ["DONE", "MovedWhileWaiting", "Sent", "Shareable", "make_shared"]


class MovedWhileWaiting(Exception):
    """Raised in the tasks that wait for a private object when it moves to the group."""


class _Done:
    """An awaitable that is already complete."""

    def __await__(self) -> Generator[Any, None, None]:
        yield from ()


DONE: Final = _Done()

Sent: TypeAlias = Any
"""The result of `release`, `set` and the like. It can be awaited, and must also pass for the None that asyncio's
methods return, as in `add_signal_handler(SIGTERM, stop.set)`.
"""


def make_shared(instance: Shareable, named: names.Name | None = None) -> None:
    with loading():
        from dthreading.asyncio import migration
    migration.share(instance, named)


class Shareable:
    """The base of all classes here."""

    _proxy_kind: ClassVar[str]
    """The kind's name on the wire."""
    _proxy_moved_error: ClassVar = MovedWhileWaiting

    # When shared:
    _proxy: Any
    _proxy_public: ClassVar[Any] = None
    """The class that the user instantiated."""
    _proxy_methods: ClassVar[Any] = None
    """The class in `async_proxies` that has its methods."""

    # While private:
    _proxy_conditions: Iterable[Any] = ()
    """The conditions over this lock."""
    _proxy_is_declared_private = False

    if TYPE_CHECKING:

        @property
        def name(self) -> str:
            """The name under which the group knows it. A private one has none."""
            ...

    def _proxy_choose_name(self, name: str | None, private: bool, temporary: bool = False) -> names.Name | None:
        """The name of the object whose constructor calls this. None: it is private."""
        if self._proxy_public is not None:  # as in `type(lock)()`
            self.__class__ = self._proxy_public
        if temporary:
            name = names.as_temporary(name)
        if private:
            names.declared_private(self, name)
            self._proxy_is_declared_private = True
            return None
        if name is not None:
            return names.name_given(self, name, 1)
        if "_proxy_kind" in vars(type(self)) and names.private_site(2, self._proxy_kind) is not None:
            return None
        named = names.name_for(self, type(self).__name__)
        return None if named.lifetime is Lifetime.PRIVATE else named

    def _proxy_init(self, named: names.Name | None, *arguments: Any, **options: Any) -> bool:
        """Shares the object if it has a name. Returns whether it is private, and so needs asyncio's constructor."""
        if named is None:
            self._proxy_arguments = arguments, options
            self._proxy_loop = asyncio._get_running_loop()
            return True
        self._proxy_share_as(self._proxy_kind, named, *arguments, **options)
        return False

    def _proxy_share_as(self, kind: str, named: names.Name, *arguments: Any, **options: Any) -> None:
        with loading():
            from dthreading.asyncio import async_proxies
        async_proxies.become(self, async_proxies.proxy_for(kind, named, *arguments, **options))

    def _get_loop(self) -> Any:
        """Called by asyncio's own code just before it waits."""
        require_loop()
        return super()._get_loop()  # type: ignore[misc]

    def __reduce_ex__(self, protocol: Any) -> Any:
        make_shared(self)
        return self._proxy_methods.__reduce_ex__(self, protocol)
