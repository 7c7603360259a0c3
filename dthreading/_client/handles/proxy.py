# SPDX-License-Identifier: Apache-2.0
"""The base class of all *proxies*, the implementations that stand for an object in the group.

A proxy knows its object's name, and `Proxy.call` sends an operation to that object. Subclasses such as `LockProxy` turn
the public methods into such calls. A proxy goes through three stages:

1. It is *named* by `begin` or `set_name`, when the program makes the object. This does not contact the group.
2. It is *resolved* at its first use. Only then are its namespace and name fixed in its `Target`, which is the object's
   address in calls. That cannot happen earlier: `configure()` may follow the import of the module that makes the
   object, and a `Condition` may still give a name to an unnamed lock.
3. Its first call *attaches* it, which makes the group create the object if necessary. The proxy's `Pin` detaches it
   again when the proxy is collected.

Several threads may make the first call at once, and no mutex keeps them apart. Each of them may resolve the proxy, with
the same result. `is_resolved` is set last, since a thread that saw it earlier could send a call with an empty
namespace.

An unpickled proxy also has to find the group that its pickle names, which is in `named.origin` until then (see
`origins`). That group may be down, so only such a proxy can take long to resolve:

| method | while that group is down |
|---|---|
| `resolve` | searches once, and raises GroupUnreachable |
| `try_resolve` | returns False, and blocks only for the first search |
| `resolve_within`, `resolve_in_task` | sleep between attempts, for as long as the caller's timeout allows |
"""

import contextlib
import functools
import weakref
from collections.abc import Callable
from typing import Any, ClassVar, Final, Self
lazy import asyncio

from dthreading._client.handles import origins
from dthreading._client.handles.exit_warning import note_unnamed
from dthreading._client.handles.lifetimes import Pin
from dthreading._client.handles.name_checks import check_callers_project, check_definition
from dthreading._client.handles.reprs import read_to_show
from dthreading._client.handles.slow_keepers import blame_keeper
from dthreading._client.holds import fencing
from dthreading._client.kinds import is_made_anew
from dthreading._client.naming import diagnostics, names
from dthreading._client.process import pending_writes
from dthreading._client.session.calls import ANY_SESSION, NO_SESSION, OWN_GROUP, PEEK, READ, Answer, Target
from dthreading._client.transport import runtime
from dthreading._system.os_calls import monotonic, sleep
from dthreading.errors import (
    DThreadingError,
    GroupUnreachable,
    ObjectGone,
    WrongGroup,
    from_wire,
)
from dthreading.wire.messages import Lifetime
lazy from dthreading._client.handles.handle import Handle
lazy from dthreading._client.handles.origins import Origin
lazy from dthreading._client.session.calls import CallPolicy
lazy from dthreading._client.transport.call_log import CallLog

_PRIVATE: Final = Lifetime.PRIVATE  # for constructors: looking up a member of an enum is slow


class Implementation:
    """The base of the local and the shared implementations of a `ProxyHandle`."""

    is_local: ClassVar[bool]
    """Whether the object works inside this process, without the group."""
    cls: type[Handle]
    """The class of its handle."""
    named: names.Name | None
    """The name as it was given or derived. A local object may have none yet."""

    def share(self, reason: diagnostics.Reason | None = diagnostics.CALL) -> Proxy:
        """Returns the object's proxy. A local object first moves to the group, for that reason."""
        raise NotImplementedError

    def warn(self) -> None:
        """Issues the pending PrivateNameWarning, once."""
        named = self.named
        if named is not None and named.warning is not None:
            self.named = named._replace(warning=None)
            named.warning.issue()


class Proxy(Implementation):
    """Stands for an object in the group, and makes the calls to it. Usable once `begin` or `set_name` has named it."""

    is_local = False
    probe: ClassVar[tuple[str, tuple[object, ...]]]
    """The cheapest operation that changes nothing, with its arguments. Calling it attaches to the object."""
    options: tuple[str, ...] = ()
    """The names of the attributes that only the client knows, such as a serializer. A move and a pickle copy them."""
    writes_pending: ClassVar[bool] = True
    """Whether `call` first writes the pending changes of containers' values: see `pending_writes`."""
    call_log: CallLog | None = None
    """For a FIFO queue: makes calls without a round trip while the queue is busy."""

    named: names.Name
    """The name as it was given or derived, with what else is known about it."""
    target: Target
    """The object's address in calls. Its group, namespace and name are final only once the proxy is resolved."""
    pin: Pin
    """Detaches the target when this proxy is collected."""

    def __init__(self, cls: type[Handle]) -> None:
        self.cls = cls
        self.kind = cls._dthreading_kind
        self.is_resolved = False
        """Whether the target is final and the process's record was looked up: see `resolve`."""
        self.is_being_filled = False
        """Whether a move is copying a local state to the object. Those calls are the library's own, and not fenced."""

    def share(self, reason: diagnostics.Reason | None = None) -> Self:  # noqa: ARG002 - it is shared already
        return self

    # --- naming and resolving

    @property
    def name(self) -> str:
        if self.named.late is not None:
            return self.named.as_decided().text
        return self.target.name

    def begin(self, chosen: names.Name | names.Site, arguments: tuple[object, ...] = (), flags: int = 0) -> None:
        """Names a new object, given the result of `choose_name`.

        `arguments` are those with which the group creates the object. `flags` say which of them the program left out,
        and matter only if it has given a name.
        """
        named = chosen if isinstance(chosen, names.Name) else names.name_at(chosen, id(self))
        self.set_name(named._replace(flags=named.flags | flags) if flags else named, arguments)
        if named.made_at:
            diagnostics.report(self.cls, named.made_at, diagnostics.reason_for_new(self.kind, named.attribute))

    def set_name(self, named: names.Name, arguments: tuple[object, ...]) -> None:
        """Gives the proxy its name and a target, whose namespace stays empty until the proxy is resolved."""
        self.is_resolved = False
        self.named = named
        lifetime = named.lifetime
        target = Target("", named.text, self.kind, arguments, lifetime)
        if named.scope is not None:
            target.group = named.scope.key
        target.flags = named.flags
        self.target = target
        self.pin = Pin(target)
        if lifetime == _PRIVATE:
            remember(self)
        elif named.attribute:
            if named.late is not None:  # it may yet become private
                remember(self)
            note_unnamed(self.kind)

    def resolve(self) -> None:
        """Fixes the target's namespace and name, at the first use. Two threads may safely run this at once."""
        if (origin := self.named.origin) is not None:
            self._resolve_pickled(origin)
            return
        if self.is_resolved:  # by another thread, which may just have cleared `origin`
            return
        self.warn()

        # Fix the target's namespace and name.
        target = self.target
        named = self.named
        if named.late is not None:  # a name such as `locks[]`, whose key is known only at the first use
            named = self.named = named.final()
        if named.scope is None:
            settings = runtime.bind() if named.lifetime == _PRIVATE else runtime.bind_for_name()
            target.namespace, target.name, target.lifetime = named.resolve(settings)
        else:
            target.namespace = named.scope.resolve(self)
        target.owner = named.owner(target.name)

        # Refuse a name that may stand for another object than the program expects.
        if named.source is not None:
            check_definition(named, target, self.written_arguments(), self.cls.__name__)
        elif named.callers_place is not None and settings.by_project:
            check_callers_project(named, target, self.cls.__name__)

        self.find_record()
        self.is_resolved = True  # last: other threads rely on it, and so does this one after an interrupt

    def resolve_to(self, namespace: str, group: str = OWN_GROUP) -> None:
        """Resolves a proxy whose place is known, because it belongs to another object."""
        self.target.namespace, self.target.group = namespace, group
        self.find_record()
        self.is_resolved = True

    def written_arguments(self) -> object:
        """Returns the arguments that the program has given to the constructor, in a form that can be compared."""
        return self.target.arguments

    def try_resolve(self) -> bool:
        """Resolves the proxy, or returns False if it is unpickled and its group is down. Only a first search blocks."""
        if origins.is_unreachable(self.target, self.named.origin):
            return False
        try:
            self.resolve()
        except GroupUnreachable:
            if origins.is_unreachable(self.target, self.named.origin):
                return False
            raise
        return True

    def resolve_within(self, seconds: float | None, *, may_time_out: bool = False) -> float | None:
        """Resolves the proxy for a thread's call that waits for `seconds`: 0 not at all, and None without limit.

        It returns the timeout that is left. While the group is unreachable:

        - with 0, it tries once;
        - with None, it waits without limit;
        - if the call `may_time_out`, it returns after `seconds`, and leaves the proxy unresolved;
        - otherwise it raises GroupUnreachable after `seconds` or a lease, whichever is longer.
        """
        if seconds == 0 or self.named.origin is None:
            self.resolve()
            return seconds
        began = monotonic()
        for pause_s in origins.retry_delays(self.target, self.try_resolve, seconds, may_time_out=may_time_out):
            sleep(pause_s)
        return origins.time_left(seconds, began)

    async def resolve_in_task(self, seconds: float | None = None, *, may_time_out: bool = False) -> float | None:
        """As `resolve_within`, for a coroutine's call."""
        if seconds == 0 or self.named.origin is None:
            return self.resolve_within(seconds)  # which does not sleep
        began = monotonic()
        for pause_s in origins.retry_delays(self.target, self.try_resolve, seconds, may_time_out=may_time_out):
            await asyncio.sleep(pause_s)
        return origins.time_left(seconds, began)

    def group_key(self) -> str:
        """Returns the key of the object's group. An unpickled proxy is resolved first, to find its group."""
        if self.named.origin is not None:
            self.resolve()
        return self.target.group

    def unresolve(self) -> None:
        """For tests: makes the proxy look up its namespace again at its next use.

        A proxy that may not create its object stays as it is, since it would find nothing in a new namespace.
        """
        if not self.is_resolved or not self.target.create:
            return
        named, former = self.named, self.target
        self.is_resolved = False
        self.point_to(Target("", named.text, former.kind, former.arguments, int(named.lifetime), former.group))

    def find_record(self) -> None:
        """Looks up the process's record of the object, if its kind has one: see `holds.records`."""

    def point_to(self, target: Target) -> None:
        """Replaces the proxy's target."""
        target.flags = self.named.flags
        self.target = target
        self.pin = Pin(target)

    # --- calls

    def call(
        self,
        operation: str,
        arguments: tuple[object, ...],
        policy: CallPolicy,
        timeout: float | None = None,
        others: tuple[Target, ...] = (),
        on_answer: Callable[[Answer], object] | None = None,
        within: int = ANY_SESSION,
        on_queued: Callable[[], object] | None = None,
    ) -> Answer:
        """Calls an operation of the object in the group, and returns the answer.

        Args:
            operation: the name of the operation.
            arguments: its arguments.
            policy: how the call behaves, such as whether it may wait, and what an interrupt does to it.
            timeout: the most seconds for which it may wait, or None for no limit.
            others: further objects among the arguments, which have to be attached too.
            on_answer: gets the answer while the call can still be undone.
            within: the only session in which the call may be made.
            on_queued: is called once the call is queued.

        """
        # The first use resolves the proxy, which may take up part of the timeout.
        if not self.is_resolved:
            if policy.parks:
                timeout = self.resolve_within(timeout, may_time_out=not policy.needs_answer)
            else:
                self.resolve()
            if not self.is_resolved:
                return _timed_out(policy)

        # Earlier changes of containers' values go first, since another process may learn of them through this call.
        if (
            pending_writes.sources
            and self.writes_pending
            and not self.is_being_filled
            and fencing.follows_writes(policy)
        ):
            pending_writes.write(self.target.group)

        # A change under a lock may be made only in the session of that hold: see `fencing`.
        target = self.target
        if not within and not self.is_being_filled:
            within = fencing.session_for(target, operation, policy)

        # A busy queue of the embedded group may have the answer without a round trip.
        if self.call_log is not None and on_answer is None and on_queued is None:
            answer, timeout = self.call_log.call(target, operation, arguments, policy, timeout, within)
            if answer is not None:
                return answer

        try:
            return runtime.client(target.group).call(
                target, operation, arguments, policy, timeout,
                others=others, on_answer=on_answer, within=within, on_queued=on_queued,
            )  # fmt: skip
        except GroupUnreachable:
            blame_keeper(target, operation)  # raises a more precise error, if it can
            raise

    def query(self, operation: str, arguments: tuple[object, ...]) -> Any:
        """Returns the result of a read, without a round trip if the object is known to be unchanged."""
        cache = runtime.read_cache(self.target.group) if self.is_resolved else None
        if cache is None:
            return self.call(operation, arguments, READ).value
        answer = cache.find(self.target, operation, arguments)
        if answer is None:
            expected = cache.expect(self.target, operation, arguments)
            answer = self.call(operation, arguments, READ)
            cache.store(expected, answer)
            if ahead := cache.plan_read_ahead(expected):
                cache.store_entries(expected, self.call("entries_after", ahead, READ))
        return answer.value

    def exist(self, policy: CallPolicy, seconds: float | None) -> None:
        """Makes the group create the object, if it does not exist yet."""
        self.call(*self.probe, policy, seconds)

    def peek(self, operation: str) -> Any:
        """Returns the result of a read for `repr`, or None if it fails, since `repr` must not raise."""
        try:
            return read_to_show(self.call, operation, (), PEEK).value
        except Exception:  # noqa: BLE001 - the error comes again at the next use
            return None

    # --- pickles

    def pickled_group(self) -> Origin:
        """Returns the id and servers of the object's group, for a pickle.

        An object of a `Group` that was unpickled and never used is passed on as it came.
        """
        if (origin := self.named.origin) is not None:
            _, its_servers = origin
            if its_servers == origins.SERVERS_OMITTED:
                return origin
        if not self.target.known:
            # A private object is created by its first use. That must precede the pickle, since the receiver is not
            # allowed to create it. The call also tells us the group's id.
            with contextlib.suppress(ObjectGone):  # the receiver gets that at its first use
                self.exist(PEEK, None)
        return origins.origin_of(self.target.group)

    def pickled_arguments(self) -> tuple[object, ...]:
        """Returns the arguments with which a copy of this proxy attaches to the object."""
        return self.target.arguments

    def is_made_anew(self) -> bool:
        """Whether the object, if it is private, may be created again after the group has dropped it."""
        return is_made_anew(self.target.kind, self.target.arguments)

    def relocated(self) -> None:
        """Called after unpickling if the object may live in another namespace than the pickle says."""

    def try_to_attach(self, *, involves_other_group: bool) -> None:
        """Resolves a proxy that was just unpickled, and attaches a private one, which might end with its sender.

        `involves_other_group` is true if the pickle is from a `Group`, or this process has one.

        | `involves_other_group` | a named object | a private object | WrongGroup |
        |---|---|---|---|
        | false | is resolved | is attached | is raised here |
        | true | is resolved only if that needs no contact | is attached | is left to the first use |

        Any other error of the group is left to the first use too.
        """
        origin = self.named.origin
        assert origin is not None
        is_private = self.target.lifetime == _PRIVATE
        if involves_other_group and not is_private and not origins.is_known(self.target, origin):
            return
        try:
            self._resolve_pickled(origin)
            if is_private:
                self.call(*self.probe, PEEK)  # attaches, so that the object outlives its other users
        except WrongGroup:
            if not involves_other_group:
                raise
        except DThreadingError:
            # Raising here would hang a `multiprocessing` pool that is unpickling a result. The first use raises again.
            pass

    def _resolve_pickled(self, origin: Origin) -> None:
        """Resolves an unpickled proxy: finds its group and, for a pickle of release 0.1.0, its present namespace."""
        target = self.target
        origins.locate(target, origin, self.probe)
        _, servers = origin
        if servers == origins.SERVERS_OF_0_1_0:
            target.namespace = origins.namespace_of(target.namespace, target.name, target.kind, target.lifetime)
            self.relocated()
        self.find_record()
        self.is_resolved = True
        self.named = self.named._replace(origin=None)


private_proxies: Final[dict[int, weakref.ref[Proxy]]] = {}
"""The private proxies of this process, by id, for the fork hooks. It is a plain dict, whose operations are atomic."""


def remember(proxy: Proxy) -> None:
    """Registers a private proxy that was made or unpickled."""
    proxy_id = id(proxy)
    private_proxies[proxy_id] = weakref.ref(proxy, functools.partial(_forget, private_proxies, proxy_id))


def _forget(proxies: dict[int, weakref.ref[Proxy]], proxy_id: int, _: object) -> None:
    """Unregisters a collected proxy. It uses no globals, which may be gone when the interpreter shuts down."""
    proxies.pop(proxy_id, None)


def _timed_out(policy: CallPolicy) -> Answer:
    """Returns or raises the outcome of a call whose time has run out before it was made."""
    if policy.expired:
        raise from_wire(policy.expired, "")
    return Answer(False, NO_SESSION)
