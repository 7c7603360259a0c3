# SPDX-License-Identifier: Apache-2.0
"""Private queues across a fork: they stay with the parent until a child uses one.

A move makes a queue copy its items, so a process pool must not move the queues of unrelated threads. Instead the parent
listens on a `ParentSocket`. A child, or a later descendant, sends the queue's random key at its first use; the
parent then moves the queue to the group and answers with its name.

If the parent has ended, as a daemon's does, the first descendant that uses a queue moves its own copy, which has the
items that were there at its fork. A byte of shared memory tells the others, so that the items are put only once.

The parent keeps the queues alive for as long as a descendant may ask: each fork has a pipe, whose write end only the
descendants hold. Where there are no abstract sockets, a fork moves the queues at once, like other objects.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

import contextlib
import enum
import mmap
import os
import select
import threading
import weakref
from typing import Any, Final, NamedTuple

import msgpack

from dthreading._client.local.monitor import Monitored, Moved, attach
from dthreading._client.local.parent_socket import KEY_BYTES, Parent, ParentSocket
from dthreading._client.naming.names import Name
from dthreading._client.process.logger import logger
from dthreading._client.proxies import local
from dthreading._client.proxies.lifetimes import travelling
from dthreading._system.platforms import IS_LINUX
from dthreading.errors import GroupUnreachable, ObjectGone
from dthreading.wire.handles import EXISTS
from dthreading.wire.messages import Lifetime

__all__ = ["SharedOnDemand", "after_fork_in_child", "after_fork_in_parent", "keep_for_child"]

COPY_SUFFIX: Final = "-copy"
"""Ends the name of a queue that a descendant has moved. The parent may have left a half-filled one under its own."""


class _State(enum.IntEnum):
    """What has become of an offered queue."""

    LOCAL = 0
    MOVED = 1
    """The parent has moved it. It may yet end with the parent's session."""
    USED = 2
    """A descendant uses what the parent has moved."""
    COPIED = 3
    """A descendant has moved its own copy."""


class _Offer(NamedTuple):
    """Where, and by which key, a descendant asks for a queue."""

    parent: Parent
    key: bytes
    states: mmap.mmap
    """Memory that the parent shares with all its descendants."""
    place: int

    @property
    def state(self) -> _State:
        return _State(self.states[self.place])

    def note(self, state: _State) -> None:
        self.states[self.place] = state


class _Lender:
    """The parent's side: its socket, and the thread that answers there."""

    def __init__(self) -> None:
        self.offers: weakref.WeakKeyDictionary[SharedOnDemand, _Offer] = weakref.WeakKeyDictionary()
        self._states, self._states_used = mmap.mmap(-1, mmap.PAGESIZE), 0
        self._queues: weakref.WeakValueDictionary[bytes, SharedOnDemand] = weakref.WeakValueDictionary()
        self._kept: dict[int, list[object]] = {}
        """What is kept for each fork, by the read end of its pipe."""
        self._is_serving = False
        self.socket = ParentSocket(self._answer)

    def offer(self, queue: "SharedOnDemand") -> None:
        if queue not in self.offers:
            if self._states_used == len(self._states):
                self._states, self._states_used = mmap.mmap(-1, mmap.PAGESIZE), 0
            offer = _Offer(self.socket.parent, os.urandom(KEY_BYTES), self._states, self._states_used)
            self._states_used += 1
            self.offers[queue], self._queues[offer.key] = offer, queue

    def keep(self, pipe: int, objects: list[object]) -> None:
        """Keeps the objects until the pipe has no writer, and answers from now on."""
        self._kept[pipe] = objects
        self.socket.poller.register(pipe, select.EPOLLHUP)
        with local.sharing:
            if not self._is_serving:
                threading.Thread(target=self._serve, name="dthreading-forks", daemon=True).start()
                self._is_serving = True

    def close(self) -> None:
        """Closes a forked child's copies of the descriptors."""
        self.socket.close()
        for pipe in self._kept:
            os.close(pipe)

    def _serve(self) -> None:
        while True:
            for pipe in self.socket.serve():
                self.socket.poller.unregister(pipe)
                del self._kept[pipe]
                os.close(pipe)

    def _answer(self, key: bytes) -> bytes:
        queue = self._queues.get(key)
        packed: bytes = msgpack.packb({} if queue is None else _share(queue))
        return packed


def _share(queue: "SharedOnDemand") -> dict[str, Any]:
    """Moves the queue, and returns the answer for the child."""
    try:
        local.share(queue)
    except Exception as error:  # noqa: BLE001 - raised in the child
        return {"error": ascii(str(error))[1:-1], "is_unreachable": isinstance(error, GroupUnreachable)}
    target = queue._proxy_target
    travelling.add(target)
    return {"namespace": target.namespace, "name": target.name, "arguments": target.arguments}


def _ask(offer: _Offer) -> dict[str, Any]:
    """The parent's answer; empty if the parent or its queue has ended."""
    packed = offer.parent.ask(offer.key)
    return {} if packed is None else dict(msgpack.unpackb(packed))


class _Fork(threading.local):
    """The fork that the calling thread is making."""

    def __init__(self) -> None:
        self.pipe: tuple[int, int] | None = None
        self.kept: list[object] = []


_fork: Final = _Fork()
_lenders: Final[list[_Lender]] = []
"""This process's, once it has forked with private objects."""
_inherited: Final[weakref.WeakKeyDictionary["SharedOnDemand", _Offer]] = weakref.WeakKeyDictionary()
"""The queues that an ancestor has, and that this process has not used yet."""


def keep_for_child(*objects: object) -> bool:
    """Keeps the objects alive while the child that is about to be forked runs, or its descendants. False: it cannot."""
    if IS_LINUX and hasattr(select, "epoll"):
        with contextlib.suppress(OSError):  # no descriptor is left, or a sandbox forbids it
            if not _lenders:
                _lenders.append(_Lender())
            _fork.pipe = _fork.pipe or os.pipe()
            _fork.kept += objects
            return True
    return False


class SharedOnDemand(Monitored):
    """A local object that a fork leaves with the parent, until a child uses it."""

    __slots__ = ()

    def _local_replace(self, closed: Any) -> None:
        """Gives a forked child's copy of the state new locks. Calls raise `closed()` from now on."""
        raise NotImplementedError

    def _local_resume(self) -> None:
        """Makes that copy the valid state, after the parent has ended."""
        self._local_reopen()

    def _local_before_fork(self, reference: weakref.ref[Any], seed: str) -> bool:
        if self in _inherited:
            return True
        if keep_for_child(self):
            with contextlib.suppress(OSError):  # no memory can be mapped
                self._local_make_target()  # so that the children agree on a name if the parent ends
                _lenders[0].offer(self)
                return True
        return super()._local_before_fork(reference, seed)

    def _local_inherited(self, why: object) -> None:
        """Makes the child's first call ask the parent. If it cannot, it raises: an empty queue would hide that."""
        if self in _inherited:
            return
        offer = _lenders[0].offers.get(self) if _lenders and why is None else None
        if offer is None:
            self._local_replace(lambda: _stayed(why))
        else:
            self._local_replace(Moved)
            _inherited[self] = offer

    def _local_is_elsewhere(self) -> bool:
        return self in _inherited

    def _local_move(self) -> None:
        offer = _inherited.get(self)
        if offer is None:
            super()._local_move()
            if _lenders and (offer := _lenders[0].offers.get(self)) is not None:
                offer.note(_State.MOVED)
            return
        answer = _ask(offer)
        if "error" in answer:
            raise GroupUnreachable(answer["error"]) if answer["is_unreachable"] else _stayed(answer["error"])
        if answer:
            self._local_shared._proxy_set_name(self, Name(answer["name"], Lifetime.PRIVATE), tuple(answer["arguments"]))
            self._proxy_target.namespace, self._proxy_resolved = answer["namespace"], True
            self._proxy_find_record()
        with offer.parent.turn():
            if offer.state is _State.MOVED and self._local_is_in_group():
                offer.note(_State.USED)
            if offer.state is _State.USED:
                self._proxy_target.flags |= EXISTS
            else:
                named = self._local_name()
                self._local_rename(named._replace(text=named.text.removesuffix(COPY_SUFFIX) + COPY_SUFFIX))
                self._local_make_target()
                if offer.state is not _State.COPIED:
                    offer.note(_State.COPIED)
                    self._local_move_copy()
                    return
            self.__class__ = self._local_shared
            del _inherited[self]

    def _local_is_in_group(self) -> bool:
        """Attaches to what the parent has moved. False: it has ended with the parent's session."""
        if not self._proxy_resolved:
            self._local_shared._proxy_resolve(self)
        self._proxy_target.known = True  # so that it is not created again
        try:
            with contextlib.suppress(GroupUnreachable):  # the caller's own call waits for the group
                attach(self)
        except ObjectGone:
            return False
        return True

    def _local_move_copy(self) -> None:
        """Moves this process's copy. One that cannot be moved stays here, and works for this process's threads."""
        del _inherited[self]
        self._local_resume()
        if self._local_close(if_new=True):
            self.__class__ = self._local_shared
            return
        try:
            super()._local_move()
        except (TypeError, GroupUnreachable) as error:
            logger.warning("the parent process has ended, and its private queue stays with this one alone: %s", error)


def _stayed(why: object) -> TypeError:
    return TypeError(f"this queue stayed with the process that forked this one: {why}")


def after_fork_in_parent() -> None:
    """Begins to answer the child."""
    pipe, kept, _fork.pipe, _fork.kept = _fork.pipe, _fork.kept, None, []
    if pipe is not None:
        reader, writer = pipe
        os.close(writer)
        _lenders[0].keep(reader, kept)


def after_fork_in_child() -> None:
    """Leaves the socket to the parent. The pipe's write end stays open until this process ends."""
    pipe, _fork.pipe, _fork.kept = _fork.pipe, None, []
    if pipe is not None:
        os.close(pipe[0])
    while _lenders:
        _lenders.pop().close()
