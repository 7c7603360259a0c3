# SPDX-License-Identifier: Apache-2.0
"""Gives each child of the fork server its own private objects, as a spawned child has.

The fork server of `multiprocessing` imports the main script once, and then forks for each new process. To the
program, those processes are unrelated: each seems to have imported the script by itself. So unlike other forks (see
`hooks`), these share nothing, and the fork server calls the group only if the imported code has done so.

A local object needs no more than the copy that the fork makes. But its private name was copied too, under which two
children would meet in the group. So each child inserts a random text of its own into all private names.

Some private objects, such as containers, are in the group from the start. If the imported code has used one, its
state is in the group and not in the forked memory. The content of a container is then read, and becomes the initial
content of each child's copy. For other kinds of state there is no such way, so using the object in a child raises an
error. The same goes for a container that holds private objects, since its copies would all refer to the same ones.
"""

import contextlib
import gc
import sys
from itertools import chain
from typing import Any, Final, NoReturn

from dthreading._client.handles import lifetimes
from dthreading._client.handles.private import local_objects
from dthreading._client.handles.proxy import Proxy, private_proxies
from dthreading._client.holds import records
from dthreading._client.kinds import Family, kinds_of
from dthreading._client.naming.names import Name
from dthreading._client.transport import runtime
from dthreading._system.os_calls import urandom
from dthreading._system.processes import is_fork_server_command
from dthreading.wire.kinds.containers import pack_strings
from dthreading.wire.limits import ITEM_BYTES_MAX
from dthreading.wire.messages import Lifetime

_CONTAINERS: Final = kinds_of(Family.CONTAINER)
_SEQUENCES: Final = frozenset({"List", "Array"})
"""The containers whose initial content has only values. The others have alternating keys and values."""

_SALT_BYTES: Final = 12

_arguments_of_copies: Final[dict[int, tuple[object, ...] | None]] = {}
"""By the id of each private proxy, the arguments that create a child's copy, or None if it cannot be copied."""


def is_this_process() -> bool:
    """Whether this process is the fork server, or a new child of it that is still in its fork hooks."""
    module = sys.modules.get("multiprocessing.forkserver")
    # A child has the same command line, but receives descriptors from its real parent as soon as it has been forked.
    return module is not None and module.get_inherited_fds() is None and is_fork_server_command(sys.orig_argv)


def before_fork() -> None:
    """Reads the state of the private objects that the imported code has used in the group."""
    _arguments_of_copies.clear()
    pickled_names = [each.name.encode() for each in list(lifetimes.in_transit) if each.lifetime == Lifetime.PRIVATE]
    for proxy in _possibly_private_proxies():
        if proxy.target.lifetime == Lifetime.PRIVATE and not _is_received(proxy):
            arguments: Any = _arguments_of_copy(proxy) if proxy.target.known else proxy.target.arguments
            content = arguments[0][0] if arguments and proxy.kind in _CONTAINERS else b""
            holds_private_object = any(name in content for name in pickled_names)
            _arguments_of_copies[id(proxy)] = None if holds_private_object else arguments


def _arguments_of_copy(proxy: Any) -> tuple[object, ...] | None:
    """Returns the arguments with which the group creates an object in the same state, or None if there are none."""
    if proxy.is_made_anew():  # its only state is holds and waits, which a child never inherits
        return tuple(proxy.target.arguments)
    if proxy.kind in _CONTAINERS:
        with contextlib.suppress(Exception):  # nobody could be told here, so the child's use raises an error
            entries = proxy.run(proxy.snapshot())
            pairs = zip(entries.keys, entries.values, strict=True)
            strings = entries.values if proxy.kind in _SEQUENCES else list(chain.from_iterable(pairs))
            if len(batch := pack_strings(strings)) <= ITEM_BYTES_MAX:
                return ((batch,),) if strings else ()  # as in `ContainerProxy.set_initial`
    return None


def after_fork_in_child() -> None:
    """Renames all private objects, so that they are this child's own."""
    salt = urandom(_SALT_BYTES).hex()
    alive = (each for reference in list(local_objects) if (each := reference()) is not None)
    for local in {part for each in alive for part in each.moved_together()}:  # a lock brings its conditions
        if local.named is not None:  # any other gets a random name when it moves
            local.named = _salted(local.named, salt)
    for proxy in _possibly_private_proxies():
        if proxy.named.late is not None:  # its first use decides whether it is private
            proxy.named.late.unique += salt
        elif _is_received(proxy):
            proxy.target.known = False
        elif proxy.target.lifetime == Lifetime.PRIVATE:
            named = _salted(proxy.named, salt)
            arguments = _arguments_of_copies.get(id(proxy), proxy.target.arguments)
            if arguments is None:
                proxy.set_name(named._replace(late=_LeftBehind(proxy.cls.__name__)), proxy.target.arguments)
            else:
                proxy.set_name(named, arguments)


def _possibly_private_proxies() -> list[Proxy]:
    """Returns the proxies that are private, or may become so."""
    return [proxy for reference in list(private_proxies.values()) if (proxy := reference()) is not None]


def _is_received(proxy: Proxy) -> bool:
    """Whether the proxy was unpickled. Its object is another process's, which spawned children would share as well."""
    return proxy.named.is_for_others and proxy.named.place is None


def _salted(named: Name, salt: str) -> Name:
    """Inserts `salt` before the unique part of a private name. Names that were derived by a suffix still match."""
    return named._replace(text=named.text.replace("~", f"~{salt}", 1))


class _LeftBehind:
    """A `names.LateKey` that makes each use of an object raise, because the child could not get its state."""

    unique = ""
    is_decided = False

    def __init__(self, class_name: str) -> None:
        self._class_name = class_name

    def key(self) -> NoReturn:
        raise TypeError(
            f"this private {self._class_name} was used while the fork server of multiprocessing imported its module,"
            " and its state cannot be copied to a child: make it in the child, or give it a name if all processes are"
            ' to share it, or start the children with multiprocessing.get_context("spawn")'
        )


def leave_group(*, only_namespace: bool) -> None:
    """Makes the proxies that the imports have used look up their objects again: see `config.follow_parent`.

    There is no list of all proxies, since that would slow down each constructor for the sake of this rare case.
    """
    if not only_namespace:
        for client in list(runtime.clients.values()):
            client.close()
        records.forget_all()
    gc.unfreeze()  # a preloaded module may have called `gc.freeze`, which hides objects from the search
    for each in gc.get_objects():
        if issubclass(type(each), Proxy) and each.target.lifetime != Lifetime.PRIVATE:
            each.unresolve()
