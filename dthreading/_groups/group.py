# SPDX-License-Identifier: Apache-2.0
"""The public class `Group`, which checks its arguments and makes objects in another group or namespace.

`group.Lock(name="x")` is short for `dthreading.Lock(name=group.name("x"))`. The name carries the group's scope (see
`scopes`), so the classes themselves need to know nothing of `Group`.
"""

import os
from typing import TYPE_CHECKING, Self, cast

from dthreading._client.events import public as events_public
from dthreading._client.kinds import KINDS, Kind
from dthreading._client.naming.names import ScopedName
from dthreading._client.settings import config
from dthreading._groups import scopes
lazy from dthreading import queue
lazy from dthreading._client.containers import mappings, sequences, sets, variables
lazy from dthreading._client.locks import public as locks_public
lazy from dthreading._client.semaphores import public as semaphores_public


class Group:
    """Creates shared objects in another group or namespace than the one that the process is configured to use.

    A `Group` has the locks, semaphores, events, barriers and containers of `dthreading`, and the queues of
    `dthreading.queue`, as attributes. Each object needs a name, as in `Group("a:7450,b:7450").Lock(name="orders")`. For
    other classes, use the method `name()`.

    The process connects when it first uses one of the objects. All `Group` instances with the same servers and
    credentials share one session. That session ends a few seconds after the last of these instances and of their
    objects has been garbage collected, unless the process still holds something in that group, such as a lock.

    Args:
        servers: The addresses of the group's servers, in any form that `configure()` accepts. If you leave them out,
            the objects are in the process's own group, and use its session.
        namespace: The namespace of the objects. The default is the process's namespace.
        secret: The path of the file that contains the group's secret. If you pass neither a secret nor a certificate,
            the process's own credentials are used.
        tls_cert: The path of this client's certificate, which is used instead of a secret.
        tls_key: The path of the certificate's private key, if the key is in a separate file.
        tls_ca: The path of the certificate of the authority that must have signed the servers' certificates.

    Raises:
        TypeError: A server's address is not a string. Or `servers` is left out, and you have passed credentials or no
            `namespace`.
        ValueError: A value is invalid.

    """

    __module__ = "dthreading"

    def __init__(
        self,
        servers: str | list[str] | tuple[str, ...] | None = None,
        *,
        namespace: str | None = None,
        secret: str | os.PathLike[str] | None = None,
        tls_cert: str | os.PathLike[str] | None = None,
        tls_key: str | os.PathLike[str] | None = None,
        tls_ca: str | os.PathLike[str] | None = None,
    ) -> None:
        secret = _path("secret", secret) or None
        certificates = config.certificates(
            _path("tls_cert", tls_cert), _path("tls_key", tls_key), _path("tls_ca", tls_ca)
        )
        access = None
        if servers is not None:
            access = scopes.Access(_servers(servers), secret, certificates)
        elif namespace is None or secret or certificates:
            raise TypeError("a Group without servers takes a namespace, and nothing else")
        self._scope = scopes.declare(access, _namespace(namespace))

    @classmethod
    def embedded(cls, namespace: str) -> Self:
        """Return a `Group` for the given `namespace` of this user's embedded group, even if servers are configured.

        Raises:
            ValueError: `namespace` is empty.

        """
        parsed = _namespace(namespace)
        if not parsed:
            raise ValueError("Group.embedded() needs a namespace")
        group = cls.__new__(cls)
        group._scope = scopes.declare(scopes.Access(servers=()), parsed)  # noqa: SLF001
        return group

    def name(self, name: str) -> str:
        """Return a name that refers to the object `name` in this group and namespace.

        Pass the result wherever a name is expected: to a class of `dthreading.asyncio`, to your own subclass, to
        `objects.named()` or to `delete()`.

        The result is annotated as `str`, so that type checkers accept it for every `name=`, but it is not a string.
        Converting it to one raises `TypeError`, since that string would name an object of the process's own group.
        """
        return cast("str", ScopedName(name, self._scope))

    if TYPE_CHECKING:
        Lock = locks_public.Lock
        RLock = locks_public.RLock
        ReadWriteLock = locks_public.ReadWriteLock
        Condition = locks_public.Condition
        Semaphore = semaphores_public.Semaphore
        BoundedSemaphore = semaphores_public.BoundedSemaphore
        Event = events_public.Event
        Barrier = events_public.Barrier
        Queue = queue.Queue
        LifoQueue = queue.LifoQueue
        PriorityQueue = queue.PriorityQueue
        SimpleQueue = queue.SimpleQueue
        Dict = mappings.Dict
        Namespace = mappings.Namespace
        List = sequences.List
        Set = sets.Set
        Value = variables.Value
        Array = variables.Array
    else:

        def __getattr__(self, name: str) -> _Constructor:
            if name not in KINDS:
                raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")
            return _Constructor(self, KINDS[name])

    def __dir__(self) -> list[str]:
        return [*super().__dir__(), *KINDS]

    def __eq__(self, other: object) -> bool:
        return self._scope == other._scope if isinstance(other, Group) else NotImplemented

    def __hash__(self) -> int:
        return hash(self._scope)

    def __repr__(self) -> str:
        return f"<dthreading.Group for {self._scope.title}, namespace={self._scope.namespace!r}>"


class _Constructor:
    """The value of an attribute such as `group.Lock`. Calling it makes an object of that kind in the group."""

    def __init__(self, group: Group, kind: Kind) -> None:
        self._group = group
        self._kind = kind

    def __call__(self, /, *arguments: object, name: str | None = None, **options: object) -> object:
        if name is None:
            raise TypeError(f"the {self._kind.name} of a Group needs a name=")
        return self._kind.load()(*arguments, name=self._group.name(name), **options)

    def __getitem__(self, _: object) -> Self:
        """Allows `group.Queue[int](name="jobs")`."""
        return self

    def __mro_entries__(self, _: object) -> tuple[type, ...]:
        raise TypeError(f"derive the class from dthreading's {self._kind.name}, and give it name=group.name(...)")


def _servers(value: str | list[str] | tuple[str, ...]) -> tuple[str, ...]:
    text = config.joined("servers", value)
    servers = config.servers("servers", text) if text else ()
    if not servers:
        raise ValueError("servers is empty: name them, or use Group.embedded()")
    return tuple(sorted(set(servers)))


def _namespace(value: str | None) -> str | None:
    if value is None:
        return None
    return str.__str__(config.namespace("namespace", value))  # an Enum's value, not its name


def _path(argument: str, value: str | os.PathLike[str] | None) -> str:
    return "" if value is None else config.path(argument, os.fspath(value))
