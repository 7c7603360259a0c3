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

The functions after the class serve its rarer cases, each in its own section: ambiguous names, the warning at exit, old
pickles, a stalled keeper of a lock, and `repr` during an outage.
"""

import _thread
import contextlib
import functools
import gc
import sys
import weakref
from collections.abc import Callable
from contextvars import copy_context
from types import CodeType
from typing import Any, ClassVar, Final, NamedTuple, Self
lazy import asyncio

from dthreading._client.discovery import embedded
from dthreading._client.discovery.admin_client import ask_any, ask_server
from dthreading._client.discovery.advice import advised
from dthreading._client.handles import lifetimes, origins
from dthreading._client.handles.lifetimes import Pin
from dthreading._client.holds import fencing
from dthreading._client.holds.records import definitions, first_changes, stop_keeping
from dthreading._client.kinds import Family, excludes, is_made_anew, kinds_of
from dthreading._client.naming import diagnostics, names
from dthreading._client.naming.names import Name, mint
from dthreading._client.process import pending_writes
from dthreading._client.process.logger import logger
from dthreading._client.process.stacks import describe
from dthreading._client.session.calls import ANY_SESSION, NO_SESSION, OWN_GROUP, PEEK, READ, Answer, Target
from dthreading._client.session.lease import State
from dthreading._client.settings import config
from dthreading._client.settings.projects import program
from dthreading._client.transport import runtime
from dthreading._client.transport.client import repr_thread
from dthreading._system.advice import assignment, escape_controls
from dthreading._system.os_calls import getpid, monotonic, sleep
from dthreading._system.processes import find, program_of
from dthreading.errors import (
    AmbiguousName,
    DThreadingError,
    GroupUnreachable,
    NotAllowed,
    ObjectGone,
    ObjectMismatch,
    WrongGroup,
    from_wire,
)
from dthreading.wire.messages import COLLECTIONS, Lifetime, exit_warning_text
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
            _check_definition(named, target, self.written_arguments(), self.cls.__name__)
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
        if servers == _SERVERS_OF_0_1_0:
            target.namespace = namespace_of(target.namespace, target.name, target.kind, target.lifetime)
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


# --- checking at the first use that a name stands for the object that the program expects

_HELD_KINDS: Final = kinds_of(Family.LOCK, Family.SEMAPHORE)
"""The kinds whose former version `_retire` does not delete, since the group replaces an unused one by itself.

A deletion could take a lock from a process that has just acquired it.
"""


class _Definition(NamedTuple):
    """The statement of the program that an automatic name has stood for."""

    file: str
    source: CodeType | None
    kind: str
    arguments: object


def _check_definition(named: Name, target: Target, arguments: object, class_name: str) -> None:
    """Checks and records the first use of a proxy with an automatic name, which is derived from its variable.

    Such a name may stand for another object than the program expects, in three cases:

    - With servers, two files may have the same module name. The second one's object raises `AmbiguousName`.
    - A file may be edited and executed again. If a variable's class or arguments have changed with it, the new object
      takes the place of the old one, unless that is still in use. Arguments that differ without an edit are computed,
      like a time in a container's initial content, and are left to the group.
    - A file may be executed again after this process has changed one of its containers or replicated objects. A script
      under `%run` then expects a new object, and a page of Streamlit may expect the old one. Only the author knows
      which, so the object raises `AmbiguousName`.

    `arguments` are those that an edit may have changed.

    Raises:
        AmbiguousName: another file has an object of that name, or this process had changed the object already.
        ObjectMismatch: the object was edited, and its former version is in use.

    """
    assert named.place is not None
    new = _Definition(named.place.file, named.source, target.kind, arguments)
    old: _Definition = definitions.setdefault(target.address, new)
    if old.file != new.file:
        raise AmbiguousName(
            f"{old.file} and {new.file} have the same module name, so both have an object {target.name!r}: pass name="
            " or private=True in one of them"
        )
    if (old.kind, old.arguments) != (new.kind, new.arguments) and old.source != new.source:
        _retire(target, old)
        first_changes.pop(target.address, None)
    elif first_changes.get(target.address, named.moment) < named.moment:
        raise AmbiguousName(_executed_again_text(new.file, named.attribute, target, class_name))
    definitions[target.address] = new


def _executed_again_text(file: str, attribute: str, target: Target, class_name: str) -> str:
    start = f"{file} was executed again, and its unnamed {class_name} {attribute!r} has the earlier execution's data"
    if target.kind != "Object":
        return f"{start}, which this process has changed. To keep it, pass name=. To start afresh, pass private=True"
    return (
        f"{start}: this process has called a method of it that is not marked @reads. To keep the data, write"
        f" named({attribute!r}, {class_name}). To start afresh, write private({class_name}). Both functions are in"
        " dthreading.objects, and take the constructor's arguments after the class"
    )


_without_object: Final[set[tuple[str, str, str]]] = set()
"""The addresses at which `check_callers_project` has found nothing, so that `with Ledger():` asks only once."""


def check_callers_project(named: Name, target: Target, class_name: str) -> None:
    """Raises AmbiguousName if a subclass has named itself, and its caller's project has an object of that name.

    Such a subclass belongs to its own project, and not to its caller's. But earlier releases stored its object in the
    caller's project, and the program may expect that data. A named object exists only while it has data or is in use.
    """
    assert named.callers_place is not None
    folder = named.callers_place.namespace(named=True)
    former = Target(folder, target.name, target.kind, (), target.lifetime, target.group)
    if folder == target.namespace or target.lifetime != Lifetime.NAMED or former.address in _without_object:
        return
    _wait_for_group(target)
    if any(obj["kind"] == target.kind for obj in _look_up(former)):
        raise AmbiguousName(
            f"{class_name} gives itself the name {target.name!r}, so it belongs to the project {target.namespace}. But"
            f" that name has data or is in use in its caller's project, {folder}. To go on with that object, set"
            f" {assignment('DTHREADING_NAMESPACE', folder)} for the programs that are to share it. Otherwise stop those"
            f" that use it, and drop any data with `{advised('delete', target.name, namespace=folder)}`"
        )
    _without_object.add(former.address)


def _retire(target: Target, old: _Definition) -> None:
    """Removes the former version of an edited object, or raises ObjectMismatch if that is still in use."""
    _detach_unused(target)
    try:
        shown = _look_up(target)
        is_in_use = any(obj["attached"] or obj["holders"] for obj in shown)
    except NotAllowed:
        shown, is_in_use = [], True  # this process is not allowed to look, so it assumes the worst
    if is_in_use:
        raise ObjectMismatch(
            f"the class or arguments of {target.name!r} were edited, and the former {old.kind} is still in use: restart"
            " the programs that use it, or pass private=True"
        )
    if shown and old.kind not in _HELD_KINDS:
        lifetimes.delete(target.name, namespace=target.namespace)


def _detach_unused(target: Target) -> None:
    """Returns once the group has detached the proxies that this process no longer has."""
    stop_keeping()
    gc.collect()  # a module's functions and globals form a cycle
    for _ in range(2):  # they are detached behind the next attachment, so a second one is answered after them
        _wait_for_group(target)


def _wait_for_group(target: Target) -> None:
    """Attaches a new object in the target's group, and waits for an answer. This also starts the embedded group."""
    probe = lifetimes.Pin(Target(target.namespace, mint("probe"), "Lock", (), Lifetime.PRIVATE, target.group))
    runtime.client(target.group).call(probe.target, "locked", (), READ)


def _look_up(target: Target) -> list[Any]:
    """Returns a list with the group's description of the object that has the target's name. Empty if there is none."""
    client: Any = runtime.client(target.group)
    if runtime.is_in_process():
        objects = client.describe("locks", (target.name,))
    else:
        objects = ask_any(client.settings, "locks", (target.name,))
    return [obj for obj in objects if (obj["namespace"], obj["name"]) == (target.namespace, target.name)]


# --- the warning at exit about items that are about to be lost

EXIT_ANSWER_S: Final = 1.0
"""How long an exiting process waits for each step of the group's answer."""

_KINDS_WITH_ITEMS: Final = kinds_of(Family.QUEUE) | COLLECTIONS

_has_data = False
"""Whether an unnamed queue or container was made that others may share."""


def note_unnamed(kind: str) -> None:
    """Enables the check at exit if an unnamed object of that kind has items. Other processes are spared the check."""
    global _has_data  # noqa: PLW0603 - a fact of the process
    if kind in _KINDS_WITH_ITEMS:
        _has_data = True


def _warn_of_lost_items() -> None:
    """Warns at exit if the items of unnamed queues and containers are about to be lost.

    A program's unnamed objects end with its last process. The embedded group knows all processes, so any of them may
    ask it, even a parent that has no session. Servers know only sessions, so a process asks them in its session. A
    child does not ask servers, since they cannot tell that its parent may still read the items.

    Importing this module registers the function as an exit hook.
    """
    # An uncaught AmbiguousName has already given its advice on names, which must stay the last line of the output.
    if not _has_data or isinstance(getattr(sys, "last_exc", None), AmbiguousName):
        return
    if config.current().embedded:
        _ask_embedded_group()
    elif (client := runtime.clients.get(OWN_GROUP)) and not runtime.is_in_process() and not _is_child():
        client.ask_for_exit_warning(EXIT_ANSWER_S)


def _ask_embedded_group() -> None:
    try:
        ending = ask_server(config.current(), embedded.server_name(), "ends", (getpid(),), EXIT_ANSWER_S)
    except OSError, DThreadingError:  # no group is running
        return
    if ending:
        logger.warning("%s", exit_warning_text(ending))


def _is_child() -> bool:
    """Whether a running parent has forked this process, or has started it with `multiprocessing`."""
    return bool(set(program_of(getpid())) - {str(find(getpid()))})


runtime.exit_hooks.append(_warn_of_lost_items)


# --- pickles of release 0.1.0

_SERVERS_OF_0_1_0: Final = ()
"""The servers that release 0.1.0 pickled for the embedded group. Later releases pickle "", which tells them apart."""


def namespace_of(namespace: str, name: str, kind: str, lifetime: int) -> str:
    """Returns the current namespace of an object that release 0.1.0 has pickled under `namespace`.

    In the embedded group, that release used the path of the script as the namespace of a named object. The namespace is
    now the project. Only the group knows which objects it has moved to a project, so it is asked.
    """
    settings = config.bind()
    if settings.servers or lifetime != Lifetime.NAMED or namespace == settings.namespace:
        return namespace
    return str(ask_server(settings, embedded.server_name(), "home", (namespace, name, kind, program())))


# --- explaining a call that got no answer


def blame_keeper(target: Target, operation: str) -> None:
    """After a GroupUnreachable, raises a more precise one if the cause is another process that keeps the lock.

    A process may *keep* a lock between its own uses (see `locks.kept`). The group defers the calls of other processes
    until the keeper gives the lock back, so to them a stalled keeper looks like an unreachable group. If that is not
    the cause, this function returns.
    """
    client = runtime.client(target.group)
    if not excludes(target.kind, target.arguments):
        return  # only locks and semaphores can be kept
    if getattr(client, "state", None) is not State.CONNECTED:  # a stand-in for the client may have no state
        return
    try:
        rows = ask_any(client.settings, "locks", (target.name,))
    except OSError, DThreadingError:
        return  # the caller raises its original error
    for row in rows:
        if (row["namespace"], row["name"]) == (target.namespace, target.name) and row.get("kept"):
            keeper = ", ".join(escape_controls(holder["label"]) for holder in row["holders"])
            raise GroupUnreachable(
                f"{describe(operation, target)}: it is kept by {keeper}, which has not given it back for"
                f" {client.settings.lease:g} s. That process is stopped, disconnected or in a long C call. The group"
                " itself is reachable"
            ) from None


# --- reading an object's state for `repr`

RICH_PROBE: Final = "awehoi234_wdfjwljet234_234wdfoijsdfmmnxpi492"
"""The attribute that rich asks of each object before `repr`, to detect a catch-all `__getattr__`. It is never read."""


def read_to_show(read: Callable[..., Any], *arguments: object) -> Any:
    """Returns `read(*arguments)`, for a `repr`. All such reads together wait for an outage only once.

    An error report calls `repr` for each variable, and must not wait for each (see `repr_thread`). The wait is
    short, so this is only for a caller that has a text to fall back on, which `str` has not.
    """
    context = copy_context()  # so that no interrupt can leave the variable set
    context.run(repr_thread.set, _thread.get_ident())
    return context.run(read, *arguments)


def repr_of_read(read: Callable[..., object], *arguments: object) -> str:
    """Returns the `repr` of the result of a read, or "<unknown>" during an outage."""
    try:
        return repr(read_to_show(read, *arguments))
    except GroupUnreachable:
        return "<unknown>"


class ReprInOutage:
    """The attribute `__sentry_repr__` of handles, which keeps Sentry's error reports from waiting for an outage.

    It is `repr` once an outage has lasted too long to be a failover. Otherwise it is None, and Sentry reads all items.
    """

    def __get__(self, instance: object, cls: type | None = None) -> Callable[[object], str] | None:
        clients = [] if runtime.is_in_process() else runtime.clients.copy().values()
        return repr if any(client.outage_s > client.settings.lease / 3 for client in clients) else None
