# SPDX-License-Identifier: Apache-2.0
"""Implements `follow`, a loop over the states of an object that goes on through outages and lost sessions.

A *source* is the thing that is followed: a `@reads` method with its arguments, or the entries of a `Dict`. It describes
the calls that wait for the next state, and does no I/O. For a method, one call waits until the method has another
result. For a `Dict`, a call waits for any change, and further calls read the entries that were written since.

A *cursor* identifies the state that the loop has last given to the program, and is None before the first state. A
cursor is never changed in place, and the calls change nothing in the group. So an interrupt or a cancellation may
abandon the calls at any point, and the next iteration starts again from the same cursor.

Such a loop is a *watcher*, since a follower is a role in Paxos. Only the public class of its iterator is named
`Follower`. It serves threads and coroutines. Each of its iterations makes a `_StateFetch`, which sends the source's
calls. All these calls are tied to one session. If that session ends, the fetch notices, drops the cursor, and gives the
present state again.
"""

# ruff: noqa: SLF001 - a proxy's members are private only to avoid users' names

from collections.abc import Callable, Coroutine, Generator, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple, Self, overload
lazy import _thread

from dthreading._client.containers import operations
from dthreading._client.containers.mappings import DictBase
from dthreading._client.containers.nested_values import parts
from dthreading._client.handles.origins import OUTAGE_POLL_S
from dthreading._client.holds import fencing
from dthreading._client.process import deadlines
from dthreading._client.session.calls import ANY_SESSION, READ, WAIT_EVENT, PendingCall, Request, SessionKey
from dthreading._client.settings.config import other_groups
from dthreading._client.transport import life_cycle, runtime, session_events
from dthreading._client.transport.life_cycle import CLOSED, new_wake
from dthreading._system.modules.lazy_import import loading
from dthreading._system.os_calls import NEVER, getpid, sleep
from dthreading._system.platforms import LOCK_WAIT_S
from dthreading.errors import ClassMismatch, GroupUnreachable, LockLost, ObjectMismatch
from dthreading.objects.class_info import is_stub
from dthreading.objects.class_proxy import Method, Shared
from dthreading.objects.ready import Config
from dthreading.wire.classes.call_formats import CONFIG_VALUES, FOLLOW, NOTHING_SEEN, digest_of
from dthreading.wire.classes.instance_parts import is_immutable
from dthreading.wire.kinds.containers import identity_of
lazy from dthreading._client.transport.loop_wakeups import LoopSleeper
lazy from dthreading.objects.async_proxy import Awaited


class _MethodSource(NamedTuple):
    """The results of a `@reads` method. `call` has its name and its arguments, as they are sent."""

    owner: Shared
    method: Method
    call: tuple[object, ...]

    def next_state(self, cursor: bytes | None) -> operations.Steps[tuple[bytes, object]]:
        """Yields the call that waits for a result other than that of `cursor`. Returns the new cursor and result."""
        answer = yield operations.Step(FOLLOW, (*self.call, cursor or NOTHING_SEEN), WAIT_EVENT)
        result = self.owner._shared_result(self.method.name, answer)
        if self.method.stands_for_default(result):
            result = self.method.local_default
        return digest_of(answer), result


class _DictCursor(NamedTuple):
    """The cursor of a Dict: one state, with the decoded keys and values that the next state can reuse."""

    selection: operations.Selection
    keys: dict[int, Any]
    """The decoded keys, by serial."""
    shared: dict[Any, Any]
    """The state, with None in the place of each mutable value."""
    mutable: dict[Any, bytes]
    """The encoded mutable values. Each state gets its own copies, since the program may change them."""


class _DictSource(NamedTuple):
    """The entries of a Dict whose keys' identities begin with `prefix`."""

    owner: DictBase[Any, Any]
    prefix: bytes

    def next_state(self, cursor: _DictCursor | None) -> operations.Steps[tuple[_DictCursor, object]]:
        """Yields calls until the entries differ from those of `cursor`. Returns the new cursor and entries."""
        former = cursor or _DictCursor(operations.Selection({}, version=0), {}, {}, {})
        known = former.selection
        latest, changed = yield from operations.refresh(self.prefix, known)
        while cursor is not None and _contents(latest, changed) == _contents(known, changed):
            any_key, no_thread = None, 0
            yield operations.Step("changed", (any_key, latest.version, no_thread), WAIT_EVENT)
            latest, more = yield from operations.refresh(self.prefix, latest)
            changed = {serial for serial in changed | more if serial in known.rows or serial in latest.rows}
        return self._patched(former, latest, changed)

    def _patched(
        self, former: _DictCursor, latest: operations.Selection, changed: set[int]
    ) -> tuple[_DictCursor, object]:
        """Returns the cursor and state for `latest`, decoding only the entries whose serials are in `changed`."""
        impl = self.owner._dthreading_impl
        keys, shared, mutable = former.keys.copy(), former.shared.copy(), former.mutable.copy()
        for serial in filter(former.keys.__contains__, changed):
            mutable.pop(keys[serial], None)
            if serial not in latest.rows:
                shared.pop(keys.pop(serial), None)
        written = sorted(filter(latest.rows.__contains__, changed))  # so that new entries keep their order
        added = [serial for serial in written if serial not in keys]
        keys.update(zip(added, impl.decode_keys([latest.rows[serial].key for serial in added]), strict=True))
        own = dict(zip(mutable, impl.decode_values(list(mutable.values())), strict=True))
        bodies = [latest.rows[serial].value for serial in written]
        for serial, body, value in zip(written, bodies, impl.decode_values(bodies), strict=True):
            key = keys[serial]
            if type(value) in parts.SCALARS or all(map(is_immutable, parts.children((value,)))):
                shared[key] = value
            else:
                shared[key], mutable[key], own[key] = None, body, value
        return _DictCursor(latest, keys, shared, mutable), shared | own


def _contents(selection: operations.Selection, serials: set[int]) -> dict[bytes, bytes]:
    """Returns the encoded keys and values of the selection's entries with these serials."""
    return {row.key: row.value for row in map(selection.rows.get, serials) if row is not None}


type Source = _MethodSource | _DictSource


def without_awaited(shared: object) -> Any:
    """Returns the object inside `awaited(object)`. Anything else is returned unchanged."""
    return getattr(shared, "__dict__", {}).get("_awaited", shared)


def source_of(subject: object, arguments: tuple[Any, ...], named: dict[str, Any]) -> Source:
    """Returns the source that the arguments of `follow` describe. Raises TypeError if they describe none."""
    subject = without_awaited(subject)
    if isinstance(subject, DictBase):
        prefix = _prefix_in(arguments, named)
        return _DictSource(subject, identity_of(subject._dthreading_impl.encode_key(prefix)) if prefix else b"")
    if isinstance(subject, Shared) and issubclass(type(subject), Config):
        return _SourceMaker(subject)._shared_call(Method(CONFIG_VALUES, "look", READ), [_prefix_in(arguments, named)])
    owner, stub = _split_method(subject)
    if isinstance(owner, DictBase):
        raise TypeError("follow() takes a Dict itself, not one of its methods: write follow(d) or follow(d, prefix)")
    if not isinstance(owner, Shared) or not is_stub(stub):
        raise TypeError(
            "follow() takes a Dict, a Config, or a @reads method as in follow(election.leader), not"
            f" {type(subject).__name__!r}"
        )
    return stub(_SourceMaker(owner), *arguments, **named)  # type: ignore[return-value]


def _prefix_in(arguments: tuple[object, ...], named: dict[str, object]) -> str:
    """Returns the prefix of keys among the arguments of `follow`, or "" if there is none."""
    match (*arguments, *named.values()):
        case ():
            return ""
        case (str() as prefix,) if named.keys() <= {"prefix"}:
            return str.__str__(prefix)  # a plain string, also for a member of an enum
    raise TypeError('follow() of a Dict or Config takes only a string, the prefix, as in follow(config, "db/")')


def _split_method(method: object) -> tuple[object, object]:
    """Returns the object and the function of a bound method, or of a method that comes from `awaited`."""
    attributes = getattr(method, "__dict__", {})
    if "_owner" in attributes and "__wrapped__" not in attributes:  # a decorator may have copied the attributes
        return attributes["_owner"], attributes.get("_stub")
    return getattr(method, "__self__", None), getattr(method, "__func__", None)


class _SourceMaker(NamedTuple):
    """Takes the place of `self` in a method's stub, which then returns a source instead of making its call."""

    owner: Shared

    def _shared_call(self, method: Method, values: list[object]) -> _MethodSource:
        if method.policy is not READ:
            name = f"{type(self.owner).__name__}.{method.name}()"
            raise TypeError(f"follow() takes only a method that has @reads and no guard, unlike {name}")
        arguments = self.owner._shared_arguments(method, values)
        self.owner._shared_info.check_call(method.operation, arguments)
        return _MethodSource(self.owner, method, arguments)


# --- The loop


@overload
def follow[K, T](source: DictBase[K, T], /, prefix: str = "") -> Follower[dict[K, T]]: ...
@overload
def follow(source: Config | Awaited[Config], /, prefix: str = "") -> Follower[dict[str, Any]]: ...
@overload
def follow[**P, T](
    source: Callable[P, Coroutine[Any, Any, T]], /, *arguments: P.args, **named: P.kwargs
) -> Follower[T]: ...
@overload
def follow[**P, T](source: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> Follower[T]: ...
def follow(source: object, /, *arguments: Any, **named: Any) -> Follower[Any]:
    """Return an iterator that yields the current state of a shared object, and then its new state after each change.

    Use the iterator with `for` or `async for`. It always yields the latest state, so it may skip a state that was
    replaced quickly. It keeps waiting through an outage, and yields the current state again after the process has lost
    its session. If a method's result changes only because time passes, the iterator yields it at most once a second.

    Args:
        source: A `@reads` method of a replicated object, as in `follow(election.leader)`. It may also be a `Config` or
            a `Dict`, whose states are yielded as plain dicts.
        *arguments: The positional arguments of the method. For a `Config` or a `Dict`, you may pass the `prefix` of the
            keys to include, as in `follow(config, "db/")`.
        **named: The keyword arguments of the method, or `prefix`.

    Raises:
        TypeError: `source` cannot be followed, or does not accept these arguments.
        LockLost: The iterator raises this error if its thread or task has lost a lock, a permit or the leadership.
        ObjectGone: The iterator raises this error if the object was deleted.

    """
    return Follower(source_of(source, arguments, named))


class _Position(NamedTuple):
    """The cursor of the last state, and the session in which that state was read."""

    cursor: Any = None
    session: int = ANY_SESSION


class Follower[T]:
    """The iterator that `follow()` returns, which works with both `for` and `async for`.

    Use it in one loop at a time. It stays usable after a `KeyboardInterrupt` or a cancellation. It has no pending call
    in the group while the loop's body runs, so you may leave the loop without calling `close()`.
    """

    __module__ = "dthreading.coordination"

    def __init__(self, source: Source) -> None:
        self._source = source
        self._position = _Position()
        self._wake: _Waker | None = None
        self._is_closed = False

    def close(self) -> None:
        """End the iteration immediately, even during an outage.

        Any thread, task or signal handler may call this method.
        """
        self._is_closed = True
        if self._wake is not None and self._wake.locked():
            self._wake.release()

    def __iter__(self) -> Self:
        return self

    def __aiter__(self) -> Self:
        return self

    def __next__(self) -> T:
        fetch = _StateFetch(self)
        try:
            for request in fetch.requests():
                if request is None:
                    fetch.attach()
                    continue
                answered = new_wake()
                self._wake = _Waker(answered.release)
                fetch.start(request, self._wake)
                while not self._is_closed and not fetch.sleep(answered):
                    pass
        finally:
            fetch.leave()
        if self._is_closed:
            raise StopIteration
        self._position = fetch.position  # no interrupt can come between this and the return, so no state is lost
        return fetch.state

    async def __anext__(self) -> T:
        with loading():  # importing asyncio is slow
            from dthreading._client.transport.loop_wakeups import LoopSleeper  # noqa: PLC0415
            from dthreading.objects.async_proxy import in_thread  # noqa: PLC0415

        fetch = _StateFetch(self)
        try:
            for request in fetch.requests():
                if request is None:
                    await in_thread(fetch.attach)
                    continue
                sleeper = LoopSleeper(fetch.leave)
                self._wake = _Waker(sleeper.wake)
                fetch.start(request, self._wake)
                if not self._is_closed:
                    await fetch.sleep_in_task(sleeper)
        finally:
            fetch.leave()
        if self._is_closed:
            raise StopAsyncIteration
        self._position = fetch.position
        return fetch.state


class _Waker:
    """Takes the place of the lock on which a caller sleeps (see `Client.start_call`). Releasing it twice is safe."""

    def __init__(self, wake: Callable[[], object]) -> None:
        self._wake = wake
        self._process = getpid()

    def locked(self) -> bool:
        """Whether the caller should be woken. In a forked child it must not be, since it belongs to the parent."""
        return self._process == getpid()

    def release(self) -> None:
        with suppress(RuntimeError):  # a thread's lock is already released
            self._wake()


class _StateFetch[T]:
    """Gets the next state and position of a watcher.

    Its calls change nothing, so they may be abandoned at any time.
    """

    state: T
    position: _Position
    _client: runtime.Client
    """The client of the object's group. It is set before each request."""

    def __init__(self, watcher: Follower[T]) -> None:
        self._watcher = watcher
        self._owner = watcher._source.owner
        self._process = getpid()
        self._calls: list[PendingCall] = []
        """The call in progress, if any."""
        self._has_attached = False

    def requests(self) -> Iterator[Request | None]:
        """Yields the work for the caller, until there is a state or the watcher is closed.

        The caller must `start` each request and wait for its answer. For None it must call `attach`.
        """
        while not self._watcher._is_closed:
            if not self._owner._dthreading_impl.is_resolved and not self._owner._dthreading_impl.try_resolve():
                if deadlines.has_passed():
                    raise GroupUnreachable(f"follow of {self._owner._dthreading_impl.target}: {life_cycle.NO_ANSWER}")
                yield None
                continue
            try:
                if (yield from self._read_in_one_session()):
                    return
                if not (runtime.is_current(self._client) or self._watcher._is_closed):
                    raise GroupUnreachable(CLOSED)
                self._has_attached = False
            except ClassMismatch, ObjectMismatch:
                if self._has_attached:
                    raise
                yield None

    def _read_in_one_session(self) -> Generator[Request, None, bool]:
        """Yields the requests for the next state. Returns True with a state, and False after a loss or a `close`.

        Each call is tied to the session, so that the end of the session also ends the call.
        """
        watcher = self._watcher
        pin = self._owner._dthreading_impl.pin  # keeps the attachment, even if another thread re-attaches the proxy
        self._client = runtime.client(pin.target.group)
        held_in = fencing.prepare(Request(pin.target, "follow", (), fencing.FENCED_WAIT)).within  # may raise LockLost
        cursor, session = watcher._position
        if not self._client.holds_are_valid(session):
            cursor, session = None, held_in
        work = watcher._source.next_state(cursor)
        step = next(work)
        while True:
            yield Request(pin.target, step.operation, step.arguments, WAIT_EVENT, within=session)
            answer = None
            is_completed = any(call.completed for call in self._calls)  # not after `_wake_for_loss`
            if is_completed and not watcher._is_closed:
                with suppress(LockLost):  # the session has ended
                    answer = self._client.collect(self._calls[0])
            self.leave()
            if answer is None or not self._client.holds_are_valid(answer.session):
                return False
            session = answer.session
            try:
                step = work.send(answer.value)
            except StopIteration as done:
                cursor, self.state = done.value
                self.position = _Position(cursor, session)
                return True
            except Exception:  # the error has taken the place of a state, so whatever comes next is a change
                watcher._position = _Position()
                raise

    def start(self, request: Request, wake: _Waker) -> None:
        """Begins a call. C code stores it, so that an interrupt cannot leave it unrecorded."""
        self.leave()
        _waiting[self] = request.target.group, wake
        if other_groups:  # raises LockLost for a loss that has come too early for `_wake_for_loss`
            fencing.session_for(request.target, "follow", fencing.FENCED_WAIT)
        if (limit := deadlines.current_limit()) is None:
            self._calls.extend(map(self._client.start_call, [request], [wake]))  # noqa: B912
            return
        life_cycle.check_in_time(limit, request.target, "follow", request.policy)
        # The error at the deadline depends on whether the call is parked, but only its answer wakes the caller.
        on_news = _Waker(lambda: wake.release() if all(call.completed for call in self._calls[:]) else None)
        self._calls.extend(map(partial(self._client.start_call, tell=True), [request], [on_news]))  # noqa: B912

    def sleep(self, answered: _thread.LockType) -> bool:
        """Sleeps for a while, and returns whether `answered` was released. Raises at the caller's deadline."""
        seconds = self._seconds_to_wait()
        if seconds == NEVER:
            return answered.acquire(True, LOCK_WAIT_S)
        with self._client.waking(answered, seconds):
            return answered.acquire(True, min(seconds, LOCK_WAIT_S) if LOCK_WAIT_S > 0 else seconds)

    async def sleep_in_task(self, sleeper: LoopSleeper) -> None:
        """Sleeps until the sleeper is woken. Raises at the caller's deadline."""
        seconds = self._seconds_to_wait()
        if seconds == NEVER:
            await sleeper.future
            return
        timer = sleeper.future.get_loop().call_later(seconds, sleeper.wake)
        try:
            with self._client.waking(_Waker(sleeper.wake), seconds):
                await sleeper.future
        finally:
            timer.cancel()
        self._seconds_to_wait()

    def _seconds_to_wait(self) -> float:
        """Returns how long the caller may sleep. Raises if its deadline has passed."""
        limit = deadlines.current_limit()
        return NEVER if limit is None else self._client.seconds_to_wait(self._calls[0], limit)

    def leave(self) -> None:
        """Abandons the call in progress, if any."""
        if self._calls and self._process == getpid():
            self._client.leave(self._calls[0])
        self._calls.clear()
        _waiting.pop(self, None)

    def attach(self) -> None:
        """Blocks until the group has accepted the object's class and arguments.

        Only pauses if the group is not found.
        """
        if not self._owner._dthreading_impl.is_resolved:  # it is unpickled, and its group is down
            sleep(deadlines.at_most(OUTAGE_POLL_S))
            return
        try:
            self._owner._dthreading_impl.exist(READ, None)
        except GroupUnreachable:  # the next request waits for the group
            if deadlines.has_passed():
                raise
        else:
            self._has_attached = True


_waiting: Final[dict[_StateFetch[Any], tuple[str, _Waker]]] = {}
"""The group and the waker of each fetch that has a call in progress."""


def _wake_for_loss(lost: SessionKey) -> None:
    """Wakes the watchers of all other groups when a session is lost, so that they check their holds and ask again.

    The loss does not end their calls, but their threads may have held a lock in the lost session.
    """
    for group, wake in _waiting.copy().values():
        if group != lost.group and wake.locked():
            wake.release()


session_events.on_every_loss.append(_wake_for_loss)
