# SPDX-License-Identifier: Apache-2.0
"""Leaves private queues with the parent until a forked child uses one.

To *move* a queue is to send its items to the group, where other processes can reach it (see `handles.private`). That
copies the items, so starting a process pool must not move the queues of unrelated threads. Instead the parent *lends*
its queues:

1. At the fork, the parent makes an *offer* for each queue, which its descendants inherit. It listens on a
   `ParentSocket`.
2. At its first use of the queue, a descendant sends the offer's random key.
3. The parent moves the queue, and answers with its name.

The parent may have ended by then, as a daemon's does. The first descendant that uses the queue then moves its own copy,
which has the items that were there at its fork. If two descendants both did that, each item would be put twice. So they
take a mutex, and a byte of shared memory, the `OfferState`, tells the later ones what the first has done. If its move
fails, the items stay with that descendant. The others log a warning, and share an empty queue.

The parent retains its queues and other private objects for as long as a descendant may ask for them. For that, each
fork has a pipe, whose write end only the descendants hold.

A process that cannot lend moves its queues at the fork, like other objects.

The queue's side of all this is `SharedOnDemand`, and the parent's is `_Lender`. They run in this order:

- Before the fork, `hooks` calls the queue's `before_fork`, which makes the pipe and the offer.
- In the parent, `after_fork_in_parent` starts the thread that answers the descendants.
- In the child, `hooks` calls the queue's `inherited`, which takes the offer from the child's copy of the lender, and
  closes the queue. Only then may `after_fork_in_child` discard that lender.
- The child's first call finds the queue closed, and gets `Moved`. `Monitored.follow` then runs the queue's `move`,
  which asks the parent.
"""

import _thread
import contextlib
import enum
import mmap
import os
import select
import weakref
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import msgpack

from dthreading._client.forking.parent_socket import KEY_BYTES, Parent, ParentSocket
from dthreading._client.handles import private as handles_private
from dthreading._client.handles.lifetimes import in_transit
from dthreading._client.handles.private import ErrorFactory, Monitored, Moved, attach
from dthreading._client.handles.proxy import Proxy
from dthreading._client.handles.proxy_handle import with_name
from dthreading._client.kinds import KINDS
from dthreading._client.naming import diagnostics
from dthreading._client.naming.names import Name, mint
from dthreading._client.process.fork_pause import EndlessThread
from dthreading._client.process.logger import logger
from dthreading._client.settings import config
from dthreading._client.transport import runtime
from dthreading._system import unpatched
from dthreading._system.descriptors import Pipe
from dthreading._system.os_calls import has_green_threads, os_pipe, urandom
from dthreading._system.platforms import IS_LINUX, IS_POSIX, POLLIN
from dthreading._system.signal_masks import block_signals
from dthreading.errors import GroupUnreachable, LimitExceeded, ObjectGone
from dthreading.wire.identifiers import EXISTS
from dthreading.wire.messages import Lifetime

# --- the parent's side

MOVE_BEGINS_S: Final = 0.1
"""A fork assumes that the serving thread is moving a queue if it has not paused within this time."""

_NO_SUCH_QUEUE: Final[bytes] = msgpack.packb({})
"""The answer to an unknown key. Any other answer is a map of the fields of `MovedQueue` or `MoveFailure`."""


class OfferState(enum.IntEnum):
    """The state of an offered queue, which the parent and all its descendants can see."""

    LOCAL = 0
    """Nobody has moved it. This must be 0, with which new shared memory is filled."""
    MOVED = 1
    """The parent has moved it. It may yet end with the parent's session."""
    USED = 2
    """A descendant uses what the parent has moved."""
    COPIED = 3
    """A descendant has moved its own copy."""
    COPY_FAILED = 4
    """A descendant has failed to move its own copy, and keeps the items to itself."""


class MovedQueue(NamedTuple):
    """The parent's answer if it has moved the queue: how to find the queue in the group."""

    namespace: str
    name: str
    arguments: Sequence[object]


class MoveFailure(NamedTuple):
    """The parent's answer if it could not move the queue."""

    error: str
    is_unreachable: bool


class Offer(NamedTuple):
    """Says where, and by which key, a descendant asks for a queue."""

    parent: Parent
    key: bytes
    states: mmap.mmap
    """Memory that the parent shares with all its descendants."""
    offset: int
    """Where in that memory this queue's state is."""

    @property
    def state(self) -> OfferState:
        return OfferState(self.states[self.offset])

    def note(self, state: OfferState) -> None:
        """Changes the state, for the parent and all descendants."""
        self.states[self.offset] = state

    def ask(self) -> MovedQueue | MoveFailure | None:
        """Has the parent move the queue, and returns its answer; None if the parent or its queue has ended."""
        packed = self.parent.ask(self.key)
        if packed is None or packed == _NO_SUCH_QUEUE:
            return None
        fields = msgpack.unpackb(packed)
        if tuple(fields) == MoveFailure._fields:
            return MoveFailure(**fields)
        return MovedQueue(**fields)


class _Lender:
    """The parent's side: its socket, and the thread that answers there."""

    def __init__(self) -> None:
        self.offers: weakref.WeakKeyDictionary[Monitored[Any], Offer] = weakref.WeakKeyDictionary()
        self._states = mmap.mmap(-1, mmap.PAGESIZE)
        """The current page of shared memory, with one `OfferState` in each byte. Offers keep full pages alive."""
        self._states_used = 0
        self._queues: weakref.WeakValueDictionary[bytes, Monitored[Any]] = weakref.WeakValueDictionary()
        """The offered queues, by key."""
        self._retained: dict[int, list[object]] = {}
        """The objects that are retained for each fork, by the read end of its pipe."""
        self._thread: EndlessThread | None = None
        """The serving thread. It is None before the first fork, and during a pause (see `process.fork_pause`)."""
        self._serving = _thread.allocate_lock()
        """The serving thread holds this, so that the thread after a pause does not overlap with it."""
        self._programs_mask: set[int] | None = None
        """The signal mask that the first serving thread has inherited. Later ones reuse it: see `block_signals`."""
        self.socket = ParentSocket(self._answer)
        try:
            self._wakeup = Pipe()
            self.socket.poller.register(self._wakeup.fileno(), POLLIN)
        except OSError:
            self.socket.close()
            raise

    def offer(self, queue: Monitored[Any]) -> None:
        """Gives the queue a key and a byte of shared memory, unless it has them."""
        if queue in self.offers:
            return
        if self._states_used == len(self._states):
            self._states = mmap.mmap(-1, mmap.PAGESIZE)
            self._states_used = 0
        offer = Offer(self.socket.parent, urandom(KEY_BYTES), self._states, self._states_used)
        self._states_used += 1
        self.offers[queue] = offer
        self._queues[offer.key] = queue

    def retain(self, pipe: int, objects: list[object]) -> None:
        """Keeps the objects alive until the pipe has no writer, and starts the serving thread if it is not running."""
        self._retained[pipe] = objects
        self.socket.poller.register(pipe, POLLIN)  # nothing is written, so it is ready only at its end
        self._start()

    def _start(self) -> None:
        """Starts the serving thread, unless it is running."""
        with handles_private.sharing:  # several threads may fork at once
            if self._thread is None or not self._thread.is_alive():
                thread = self._thread = EndlessThread(target=self._serve, name="dthreading-forks", daemon=True)
                thread.pause = self._pause
                thread.resume = self._start
                thread.makes_calls = True
                thread.start()

    def _pause(self) -> None:
        """Tells the serving thread to end. Requests that come during the pause wait in the socket.

        The thread may be moving a queue, for which it holds the mutex `sharing`. The empty `with` block waits for the
        end of that move.
        """
        thread, self._thread = self._thread, None
        self._wakeup.write()
        if thread is not None and thread.is_alive():
            thread.join(MOVE_BEGINS_S)
            with handles_private.sharing:  # a move may take seconds, but the fork would wait for its end anyway
                pass

    def close(self) -> None:
        """Closes a forked child's copies of the descriptors."""
        self.socket.close()
        self._wakeup.close()
        for pipe in self._retained:
            os.close(pipe)

    def _serve(self) -> None:
        """Answers descendants, and drops the objects of each fork whose processes have all exited."""
        with self._serving:
            self._programs_mask = block_signals(self._programs_mask)
            while True:  # at least once, so that a parent that forks all the time still answers
                for pipe in self.socket.serve():
                    self._handle_pipe(pipe)
                if self._thread is not unpatched.current_thread():
                    return

    def _handle_pipe(self, pipe: int) -> None:
        """Handles a ready pipe, which either wakes this thread, or shows that the processes of a fork have exited."""
        if pipe in self._retained:
            self.socket.poller.unregister(pipe)
            del self._retained[pipe]
            os.close(pipe)
        else:
            self._wakeup.drain()

    def _answer(self, key: bytes) -> bytes:
        queue = self._queues.get(key)
        if queue is None:
            return _NO_SUCH_QUEUE
        packed: bytes = msgpack.packb(_share(queue)._asdict())
        return packed


def _share(queue: Monitored[Any]) -> MovedQueue | MoveFailure:
    """Moves the queue, and returns the answer for the child."""
    try:
        target = queue.share(diagnostics.FORK).target
    except Exception as error:  # noqa: BLE001 - raised in the child
        message = ascii(str(error))[1:-1]  # escapes surrogates, which msgpack refuses; the slice drops the quotes
        return MoveFailure(message, is_unreachable=isinstance(error, GroupUnreachable))
    in_transit.add(target)
    return MovedQueue(target.namespace, target.name, target.arguments)


class _PipeEnds(NamedTuple):
    reader: int
    writer: int


class _Fork(unpatched.local):
    """The fork that the calling thread is making."""

    def __init__(self) -> None:
        self.pipe: _PipeEnds | None = None
        self.retained: list[object] = []
        """The objects to keep alive for the child."""

    def take(self) -> tuple[_PipeEnds | None, list[object]]:
        """Returns the pipe and the objects to retain, and forgets them."""
        taken = self.pipe, self.retained
        self.pipe = None
        self.retained = []
        return taken


_fork: Final = _Fork()
_lenders: Final[list[_Lender]] = []
"""Empty until this process forks with private objects. From then on, the first entry is its lender.

If two threads make their first forks at once, each may append a lender, and both still use the same one.
"""


def retain_for_child(*objects: object) -> bool:
    """Keeps the objects alive while the child that is about to be forked runs, or any of its descendants.

    Returns False if this process cannot lend.
    """
    if not _lenders and not _can_lend():
        return False
    try:
        if not _lenders:
            _lenders.append(_Lender())
        if _fork.pipe is None:
            _fork.pipe = _PipeEnds(*os_pipe())
    except OSError:  # no descriptor is left, or a sandbox forbids it
        return False
    _fork.retained += objects
    return True


def _can_lend() -> bool:
    """Whether this process may answer its children. A green thread may not, since it would run on in each child."""
    if IS_LINUX:
        return hasattr(select, "epoll")  # gevent and eventlet remove it
    if not IS_POSIX or has_green_threads():
        return False
    # With servers, programs on these systems may rely on the move at the fork: a daemon gets the items that its parent
    # puts afterwards, and a child may become another user.
    try:
        return config.current().embedded
    except Exception:  # noqa: BLE001 - invalid settings are reported when an object is used
        return False


def make_offer(queue: Monitored[Any]) -> None:
    """Offers the queue to the descendants, once `retain_for_child` has succeeded. Raises OSError without memory."""
    _lenders[0].offer(queue)


def own_offer_for(queue: Monitored[Any]) -> Offer | None:
    """Returns this process's offer for the queue. A new child sees its parent's until `after_fork_in_child`."""
    if not _lenders:
        return None
    return _lenders[0].offers.get(queue)


def after_fork_in_parent() -> None:
    """Begins to answer the child."""
    pipe, retained = _fork.take()
    if pipe is not None:
        os.close(pipe.writer)
        _lenders[0].retain(pipe.reader, retained)


def after_fork_in_child() -> None:
    """Leaves the socket to the parent. The pipe's write end stays open until this process ends."""
    pipe, _ = _fork.take()
    if pipe is not None:
        os.close(pipe.reader)
    while _lenders:
        _lenders.pop().close()


# --- the queue's side

COPY_SUFFIX: Final = "-copy"
"""Appended to the name of a queue that a descendant moves.

The parent may have ended in the middle of its own move, and left a half-filled queue under the original name.
"""


def _start_embedded_group() -> None:
    """Starts the embedded group from this child, if it is needed, by attaching to a throwaway lock.

    Otherwise the parent would start it during the move. The parent's program may be in `os.wait` at that time, and
    would get that subprocess in place of its own child.
    """
    if not runtime.has_group() and config.current().embedded:
        lock = with_name(KINDS["Lock"].load(), Name(mint("private"), Lifetime.PRIVATE))
        with contextlib.suppress(GroupUnreachable):  # the move reports it
            attach(lock._dthreading_impl)


class SharedOnDemand[P: Proxy](Monitored[P]):
    """A local object that a fork leaves with the parent, until a child uses it."""

    _offer: Offer | None = None
    """The ancestor's offer, while that ancestor has the queue and this process has not used it."""

    def replace(self, closed: ErrorFactory) -> None:
        """Gives a forked child's copy of the state new locks. Calls raise `closed()` from now on."""
        raise NotImplementedError

    def resume(self) -> None:
        """Makes a forked child's copy of the state the valid one, after the parent has ended."""
        self.reopen()

    def before_fork(self, seed: str) -> bool:
        """Offers the queue to the child if possible. An ancestor's offer is simply inherited once more.

        Returns False if the queue has to move now: it cannot be offered, and is not in its initial state.
        """
        if self._offer is not None:
            return True
        if retain_for_child(self):
            with contextlib.suppress(OSError):  # no memory can be mapped
                self.full_name()  # so that the children agree on a name if the parent ends
                make_offer(self)
                return True
        return super().before_fork(seed)

    def inherited(self, why: object) -> None:
        """Closes a new child's copy of the queue, so that its first call asks the parent.

        If the parent has made no offer, every call raises TypeError, since a separate queue would hide the failure.
        `why` is the reason for which the fork could not share the queue, or None.
        """
        if self._offer is not None:
            return
        offer = own_offer_for(self)
        if offer is None or why is not None:
            self.replace(lambda: _not_shared_error(why))
        else:
            self.replace(Moved)
            self._offer = offer

    def is_elsewhere(self) -> bool:
        return self._offer is not None and self.moved is None

    def move(self) -> None:
        """Obtains an inherited queue from the parent. Moves any other, and records that for the descendants.

        The first case runs in a descendant, and the second in the process that has the items. `counterpart` is the
        proxy that is to take this local queue's place in its handle.
        """
        if (offer := self._offer) is not None:
            counterpart = self._ask_parent(offer)
            with offer.parent.mutex.hold():
                self._join_descendants(offer, counterpart)
            return
        super().move()
        own_offer = own_offer_for(self)
        if own_offer is not None:
            own_offer.note(OfferState.MOVED)

    def _ask_parent(self, offer: Offer) -> P:
        """Has the parent move the queue. Returns a proxy of that queue, which may not exist if the parent has ended."""
        _start_embedded_group()
        counterpart = self.make_counterpart()
        match offer.ask():
            case MovedQueue(namespace, name, arguments):  # the parent has resolved the name
                self.named = Name(name, Lifetime.PRIVATE)
                counterpart.set_name(self.named, tuple(arguments))
                counterpart.resolve_to(namespace)
            case MoveFailure(error, is_unreachable=True):
                raise GroupUnreachable(error)
            case MoveFailure(error):
                raise _not_shared_error(error)
        return counterpart

    def _join_descendants(self, offer: Offer, parents_queue: P) -> None:
        """Becomes the queue that all descendants use. The caller holds the mutex of the descendants.

        The first descendant decides for all: it uses the queue that the parent has moved if that still exists, and
        otherwise moves its own copy.

        - In the state LOCAL, the parent has ended without a move. This process moves its copy.
        - In MOVED, the parent's queue may have ended with the parent's session. If this process can attach to it, the
          state becomes USED. Otherwise this process moves its copy.
        - In USED, an earlier descendant has chosen the parent's queue, so this one must not fall back on its copy.
        - In COPIED and COPY_FAILED, an earlier descendant has taken charge of the items. This one uses the queue with
          `COPY_SUFFIX`, and puts nothing into it.
        """
        if offer.state is OfferState.MOVED and _try_to_attach(parents_queue):
            offer.note(OfferState.USED)
        if offer.state is OfferState.USED:  # not `elif`: the state may just have changed
            parents_queue.target.flags |= EXISTS  # if it has ended since, calls raise and do not create it again
            self.finish_move(parents_queue)
            return

        # The parent's queue is gone, so a descendant's copy takes its place.
        named = self.full_name()
        self.named = named._replace(text=named.text.removesuffix(COPY_SUFFIX) + COPY_SUFFIX)
        if offer.state is OfferState.COPY_FAILED:
            logger.warning("the parent process has ended, and the items of its private queue stay with another child")
        if offer.state in {OfferState.COPIED, OfferState.COPY_FAILED}:
            self.finish_move(self.make_counterpart())
        else:
            self._move_copy(offer)

    def _move_copy(self, offer: Offer) -> None:
        """Moves this process's copy. One that cannot be moved stays here, and works for this process's threads."""
        offer.note(OfferState.COPIED)  # first, so that no item is put twice if this process is killed
        self._offer = None
        self.resume()
        if self.close(if_new=True):  # there is nothing to send
            self.finish_move(self.make_counterpart())
            return
        try:
            super().move()
        except (TypeError, LimitExceeded, GroupUnreachable) as error:
            logger.warning(
                "the parent process has ended, and its private queue cannot be shared with its other children: %s",
                error,
            )
        finally:
            if self.moved is None:
                offer.note(OfferState.COPY_FAILED)


def _try_to_attach(queue: Proxy) -> bool:
    """Attaches to the queue that the parent has moved. Returns False if it has ended with the parent's session."""
    if not queue.is_resolved:
        queue.resolve()
    queue.target.known = True  # so that it is not created again
    try:
        with contextlib.suppress(GroupUnreachable):  # the caller's own call waits for the group
            attach(queue)
    except ObjectGone:
        return False
    return True


def _not_shared_error(why: object) -> TypeError:
    return TypeError(f"this private queue could not be shared with the parent process: {why}")
