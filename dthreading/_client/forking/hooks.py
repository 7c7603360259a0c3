# SPDX-License-Identifier: Apache-2.0
"""The fork hooks, which make sure that a parent and its forked child use the same private objects.

A fork copies a private object's memory, so without these hooks each process would have its own lock or event. So
*local* objects, which work without the group, move to the group before the fork (see `handles.private`). If that fails,
because the group is unreachable, the object stays with the parent and the child gets its own. Two kinds can wait:

- A lock's state ends with the sessions that hold or wait for it, so a free lock can be created in the group by its
  first user. A process that has only free locks needs neither a group nor a thread to fork.
- A queue stays with the parent until a child uses it: see `lending`.

A private object lives in the group only while some process uses it, and a fork could break that in three ways:

- An object that the parent has never used would be created by the child, and end with it. After `Process(target=work,
  args=(results,))` and `join`, `results` would be empty. So before a fork the parent attaches to all its private
  objects.
- `Process(target=work, args=(Event(),)).start()` leaves the parent no proxy, and the child may not have used its own
  yet. So the parent retains the objects while the child runs, and marks them as `in_transit`, like pickled ones.
- A daemon's parent ends before the child has used anything. So the parent tells the group that a child may outlive it
  (see `process.identity`). If an object ends all the same, the child creates it anew only if it was unused at the fork.

An object is *unused* if this process has not attached to it yet, so that its target is not `known`. Python ignores
exceptions in fork hooks, so a failure here is at most logged, and is raised when the object is next used.

Two special cases have their own sections: the fork server of `multiprocessing`, whose children share nothing, and a
process that forks under a lock and then exits.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

import atexit
import contextlib
import contextvars
import gc
import io
import os
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any, Final, NoReturn

from dthreading._client.discovery import embedded
from dthreading._client.forking import lending
from dthreading._client.handles import lifetimes
from dthreading._client.handles import private as handles_private
from dthreading._client.handles.lifetimes import Pin, in_transit
from dthreading._client.handles.private import local_objects
from dthreading._client.handles.proxy import Proxy, private_proxies
from dthreading._client.holds import caller_holds, records
from dthreading._client.holds.records import Record
from dthreading._client.kinds import Family, kinds_of
from dthreading._client.naming import diagnostics
from dthreading._client.naming.names import Name
from dthreading._client.process import deadlines, identity
from dthreading._client.process import logger as client_logging
from dthreading._client.process.logger import logger, write_line
from dthreading._client.session.calls import WAIT_EVENT, Target
from dthreading._client.settings import config
from dthreading._client.transport import runtime
from dthreading._system import unpatched
from dthreading._system.descriptors import Descriptor, move_to_high_number
from dthreading._system.modules.installation import explained_imports
from dthreading._system.os_calls import getpid, os_pipe, os_read, os_write, urandom
from dthreading._system.platforms import IS_POSIX
from dthreading._system.processes import find, is_fork_of, is_fork_server_command
from dthreading.errors import WrongGroup
from dthreading.wire.identifiers import EXISTS
from dthreading.wire.kinds.containers import pack_strings
from dthreading.wire.limits import ITEM_BYTES_MAX
from dthreading.wire.messages import Lifetime

# --- the fork server: each of its children gets its own private objects, as a spawned child does
#
# The fork server of `multiprocessing` imports the main script once, and then forks for each new process. To the
# program, those processes are unrelated: each seems to have imported the script by itself. So unlike other forks (see
# below), these share nothing, and the fork server calls the group only if the imported code has done so.
#
# A local object needs no more than the copy that the fork makes. But its private name was copied too, under which two
# children would meet in the group. So each child inserts a random text of its own into all private names.
#
# Some private objects, such as containers, are in the group from the start. If the imported code has used one, its
# state is in the group and not in the forked memory. The content of a container is then read, and becomes the initial
# content of each child's copy. For other kinds of state there is no such way, so using the object in a child raises an
# error. The same goes for a container that holds private objects, since its copies would all refer to the same ones.

_CONTAINERS: Final = kinds_of(Family.CONTAINER)
_SEQUENCES: Final = frozenset({"List", "Array"})
"""The containers whose initial content has only values. The others have alternating keys and values."""

_SALT_BYTES: Final = 12

_arguments_of_copies: Final[dict[int, tuple[object, ...] | None]] = {}
"""By the id of each private proxy, the arguments that create a child's copy, or None if it cannot be copied."""


def _is_fork_server() -> bool:
    """Whether this process is the fork server, or a new child of it that is still in its fork hooks."""
    module = sys.modules.get("multiprocessing.forkserver")
    # A child has the same command line, but receives descriptors from its real parent as soon as it has been forked.
    return module is not None and module.get_inherited_fds() is None and is_fork_server_command(sys.orig_argv)


def _before_server_fork() -> None:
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


def _rename_in_server_child() -> None:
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


# --- an ordinary fork

_LOCK_KINDS: Final = kinds_of(Family.LOCK)

_SEED_BYTES: Final = 16
"""The size of the random seed from which parent and child derive the same name for an object that moves later."""

_unshared: Final[dict[int, Exception]] = {}
"""For each object that could not be shared with the next child, by id, the error that prevented it."""


def _before_fork() -> None:
    """Makes sure that parent and child will use the same private objects."""
    if _is_uvloop_subprocess():
        return
    client_logging.before_fork()  # its own hook runs only after this one, which waits for the service thread
    with deadlines.deadline(None):  # nobody could be told of a failure
        if _is_fork_server():
            _before_server_fork()
        else:
            _prepare_objects()


def _prepare_objects() -> None:
    """Shares the local objects, and makes sure that the group retains all private objects for the child."""
    _share_all()  # first, so that the objects which it moves are among the proxies below
    proxies = _private_proxies()
    instances = [proxy for proxy in proxies if proxy.kind == "Object"]  # of users' classes
    _create_instances([proxy for proxy in instances if not proxy.target.known])
    in_transit.update([proxy.target for proxy in proxies])
    with_data = [proxy for proxy in proxies if proxy.kind not in _LOCK_KINDS]
    if with_data:
        _retain_in_group(with_data)
    elif _lent_queues():  # the child's `_retain_for_siblings` needs to know this process as its parent
        identity.before_fork()


def _retain_in_group(proxies: list[Proxy]) -> None:
    """Makes sure that the objects exist in the group, and stay there while the child runs."""
    unused = list(_resolve_each(proxy for proxy in proxies if not proxy.target.known))
    for proxy in proxies:
        target = proxy.target
        if target.known and not proxy.is_made_anew():
            target.flags |= EXISTS  # if the object ends, the child gets an error rather than an empty one
    lending.retain_for_child(*(proxy.pin for proxy in proxies))
    is_first_fork = identity.before_fork()
    # A private object is in another group if it has come from a process whose own group that is.
    for group in {proxy.target.group for proxy in proxies}:
        unused_there = [proxy for proxy in unused if proxy.target.group == group]
        if unused_there:
            _attach_all(unused_there)  # which also announces the fork
        elif is_first_fork:
            _announce_fork(next(proxy for proxy in proxies if proxy.target.group == group))


def _attach_all(unused: list[Proxy]) -> None:
    """Creates the objects in the group, or logs a warning."""
    first, *others = unused
    targets = tuple(other.target for other in others)
    try:
        # One call attaches to all. A fork must not wait a whole lease for an unreachable group, hence the timeout.
        answer = first.call(*first.probe, WAIT_EVENT, handles_private.share_timeout_s(), targets)
        is_attached = answer.session != 0  # 0 means that the group did not answer in time
    except Exception:  # noqa: BLE001 - the error comes again when they are used
        is_attached = False
    for target in targets:
        target.known = is_attached
    if not is_attached:
        logger.warning(
            "the group did not answer before a fork, so parent and child may not share %r and %d more objects",
            first.target, len(targets),
        )  # fmt: skip


def _announce_fork(proxy: Proxy) -> None:
    """Tells the group that this process has a child, by attaching again, which sends a new `identity.note`."""
    target = proxy.target
    fields = target.namespace, target.name, target.kind, target.arguments, target.lifetime, target.group
    pin = Pin(Target(*fields, create=False))
    with contextlib.suppress(Exception):  # the next note says the same
        runtime.client(target.group).call(pin.target, *proxy.probe, WAIT_EVENT, handles_private.share_timeout_s())


def _lent_queues() -> list[lending.SharedOnDemand[Any]]:
    """Returns the private queues that a fork leaves with the parent."""
    objects = [reference() for reference in list(handles_private.local_objects)]
    return [each for each in objects if isinstance(each, lending.SharedOnDemand)]


def _is_uvloop_subprocess() -> bool:
    """Whether the fork hooks run only because uvloop starts a subprocess, which inherits no objects.

    uvloop has no Python frames, so the calling frame is then at an await or in the loop's runner, not at a call of
    `fork`.
    """
    frame = sys._getframe(1).f_back  # the caller of `_before_fork`
    if "uvloop" not in sys.modules or frame is None:
        return False
    with explained_imports:
        from dthreading._client.naming.bytecode import operation_at  # noqa: PLC0415 - for uvloop alone

    return operation_at(frame.f_code, frame.f_lasti) == "SEND" or frame.f_globals.get("__name__") == "asyncio.runners"


def _create_instances(unused: list[Proxy]) -> None:
    """Creates unused objects of users' classes one by one, since the group may not have their classes yet."""
    try:
        for proxy in _resolve_each(unused):
            proxy.exist(WAIT_EVENT, handles_private.share_timeout_s())
    except Exception as error:  # noqa: BLE001 - the error comes again when they are used
        logger.debug("before a fork: %s", error)


def _share_all() -> None:
    """Moves each local object to the group, or defers that. Those for which it fails are recorded in `_unshared`."""
    seed = f"{urandom(_SEED_BYTES).hex()}-"
    _unshared.clear()
    if not handles_private.local_objects:
        return
    group_error = _why_no_group()
    for reference in list(handles_private.local_objects):
        if (each := reference()) is None:
            continue
        if group_error is not None:
            _unshared[id(each)] = group_error
            continue
        try:
            _share_or_defer(each, seed)
        except Exception as error:  # noqa: BLE001 - the error comes again when they are used
            _unshared[id(each)] = error
    if _unshared:
        logger.warning(
            "%d private objects could not be shared before a fork, and stay the parent's: %s",
            len(_unshared), next(iter(_unshared.values())),
        )  # fmt: skip


def _share_or_defer(each: handles_private.Local[Any], seed: str) -> None:
    """Moves a local object to the group, unless that can wait until the parent or the child needs it."""
    with each.busy(), handles_private.sharing:
        if each.moved is not None:
            return
        to_explain = each.moved_together() if diagnostics.IS_ON else []
        is_settled = each.before_fork(seed)  # it had no state to send, or can move later
        if to_explain and is_settled and not isinstance(each, lending.SharedOnDemand):  # such a queue may never move
            handles_private.explain_move(to_explain, diagnostics.FORK)
    if not is_settled:
        each.try_to_share(diagnostics.FORK)


def _why_no_group() -> Exception | None:
    """Returns the error that keeps this process from having any group, or None.

    Without a group, no move may be deferred: a lock that has to move at its next use would be unusable.
    """
    try:
        if runtime.has_group():
            return None
        settings = config.current()
        if settings.has_no_group and not runtime.is_in_process():
            return WrongGroup(config.NO_GROUP)
        if settings.embedded:
            embedded.check_place()
    except Exception as error:  # noqa: BLE001 - invalid settings give no group either
        return error
    return None


def _after_fork_in_child() -> None:
    """Marks the shared objects as not yet attached, and tells the local ones that they were inherited."""
    if _is_fork_server():
        _rename_in_server_child()
        return
    for proxy in _private_proxies():
        proxy.target.known = False
    for reference in list(handles_private.local_objects):
        inherited = reference()
        if inherited is not None:
            inherited.inherited(_unshared.get(id(inherited)))
    for queue in _lent_queues():
        if queue.is_elsewhere():
            _retain_for_siblings(queue)
    lending.after_fork_in_child()


def _retain_for_siblings(queue: lending.SharedOnDemand[Any]) -> None:
    """Names the parent as the process that owns the queue in the group, unless the queue has such a keeper.

    If the parent has ended, a child moves its own copy to the group. That queue must outlast this child, since its
    siblings use it too.
    """
    named = queue.full_name()
    if not named.keeper:
        queue.named = named._replace(keeper=identity.parent())


def _private_proxies() -> list[Proxy]:
    """Returns the proxies of the private objects that are in the group."""
    proxies = []
    for reference in list(private_proxies.values()):
        proxy = reference()
        if proxy is None:
            continue
        named = proxy.named
        if named.late is not None and named.as_decided().lifetime == Lifetime.PRIVATE:
            with contextlib.suppress(Exception):  # the error comes again when it is used
                proxy.resolve()  # which makes its target private
        if proxy.target.lifetime == Lifetime.PRIVATE:  # a Condition may have given a lock its name meanwhile
            proxies.append(proxy)
    return proxies


def _resolve_each(proxies: Iterable[Proxy]) -> Iterator[Proxy]:
    """Settles each object's name and namespace, and yields those for which that succeeds."""
    for proxy in proxies:
        named = proxy.named
        try:
            if not proxy.is_resolved:
                proxy.resolve()
        except Exception:  # noqa: BLE001 - strict naming: the error comes again when the object is used
            proxy.named = named  # restores the pending warning, which the attempt has used up
        else:
            yield proxy


def install() -> None:
    """Registers the fork hooks, for this process and its children."""
    runtime.exit_hooks.append(identity.before_exit)
    config.on_rebind.append(leave_group)
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(
            before=_before_fork, after_in_parent=lending.after_fork_in_parent, after_in_child=_after_fork_in_child
        )


# --- a process that forks under a lock, and then exits
#
# A program may take a lock and then become a daemon: it forks, and the parent exits. The hold ends with the parent, so
# the child runs on without the lock. The hold cannot pass to the child: a forking server that is killed could then not
# restart until its handlers have ended. So the parent tells whoever has started it, by a message and its exit status.
#
# A fork hook does not learn the child's pid. Instead, the descendants inherit a pipe, which is open while one of them
# lives. Each also writes its pid to it, since a daemon may close all its descriptors.

PID_BYTES: Final = 4

PIDS_MAX: Final = 1024
"""How many of the latest descendants are remembered. A forking server has any number; a daemon is the last one."""


class _ForksUnderHolds:
    """The holds that this process had at a fork and at no earlier one, and the processes that were forked under them.

    Raises:
        OSError: the process has no descriptor left.

    """

    def __init__(self, holds: list[caller_holds.OwnHold]) -> None:
        self.holds = holds
        self._context = contextvars.copy_context()  # the holds of an asyncio task are found through it
        self._reading, self._writing = (Descriptor(move_to_high_number(end)) for end in os_pipe())
        self._pids: deque[int] = deque(maxlen=PIDS_MAX)
        assert IS_POSIX  # only there can a process fork
        os.set_blocking(self._reading.number, False)
        os.set_blocking(self._writing.number, False)

    def drop_ended_holds(self) -> None:
        """Removes the holds that have ended, and closes the pipe after the last. Only for the main thread."""
        lasting = set(self._context.copy().run(caller_holds.own_holds, with_inherited=True))
        self.holds = [hold for hold in self.holds if hold.is_among(lasting)]
        if not self.holds:
            self._reading.close()
            self._writing.close()

    def announce_child(self) -> None:
        """Writes the pid of this process, which has just been forked."""
        if self._reading.is_ours() and self._writing.is_ours():  # without a reader, SIGPIPE could kill the process
            with contextlib.suppress(BlockingIOError):
                os_write(self._writing.number, getpid().to_bytes(PID_BYTES))

    def read_pids(self) -> bool:
        """Empties the pipe. Returns whether a process may still write to it."""
        try:
            while self._reading.is_ours() and (data := os_read(self._reading.number, PID_BYTES * PIDS_MAX)):
                self._pids.extend(int.from_bytes(data[at : at + PID_BYTES]) for at in range(0, len(data), PID_BYTES))
        except BlockingIOError:
            return True
        return False

    def has_living_child(self) -> bool:
        """Whether one of the forked processes still runs this program. It can be asked only once."""
        self._writing.close()
        if self.read_pids():
            return True
        own = find(getpid())
        return own is not None and any(child and is_fork_of(child, own) for child in map(find, self._pids))


class _LastExitHandler:
    """Runs `_check_at_exit` after all handlers of `atexit`, which drops its references only then.

    The other handlers may release the lock, or end the children, as that of `multiprocessing` does.
    """

    _is_exiting = False

    def __call__(self) -> None:
        self._is_exiting = True

    def __del__(self) -> None:
        if self._is_exiting:
            _check_at_exit()


_own_forks: Final[list[_ForksUnderHolds]] = []
"""The forks of this process under holds that it may still have."""
_inherited_forks: Final[list[_ForksUnderHolds]] = []
"""The forks from which this process descends."""
_has_exit_handler: Final[set[int]] = set()
"""The pids that have registered the handler. A child of `multiprocessing` may drop its parent's."""


def _note_holds_before_fork() -> None:
    """Notes the locks and permits under which the main thread forks, for the check at exit."""
    if unpatched.get_ident() != unpatched.main_thread().ident:
        return  # a thread's holds are visible only to itself, and the check runs in the main thread
    for forks in _own_forks:
        forks.drop_ended_holds()
        forks.read_pids()
    _own_forks[:] = [forks for forks in _own_forks if forks.holds]
    known = {hold.record for forks in _own_forks for hold in forks.holds}
    holds = caller_holds.own_holds(with_inherited=True)
    if new := [hold for hold in holds if _excludes_other_programs(hold) and hold.record not in known]:
        with contextlib.suppress(OSError):
            _own_forks.append(_ForksUnderHolds(new))
        if getpid() not in _has_exit_handler:
            _has_exit_handler.add(getpid())
            atexit.register(_LastExitHandler())


def _excludes_other_programs(hold: caller_holds.OwnHold) -> bool:
    """Whether the hold is of an object that other programs can use too, because it is not private."""
    return isinstance(hold.record, Record) and hold.record._outlives_proxies


def _note_fork_in_child() -> None:
    """Tells each ancestor that has forked under a hold the pid of this new process."""
    _inherited_forks.extend(_own_forks)
    _own_forks.clear()
    for forks in _inherited_forks:
        forks.announce_child()


def _check_at_exit() -> None:
    """Ends the process with status 1 if it has forked under a lock, and its child now runs on without that lock."""
    if hasattr(sys, "last_value"):  # an exception has ended the program
        return
    while _own_forks:
        forks = _own_forks.pop()
        forks.drop_ended_holds()
        if forks.holds and forks.has_living_child():
            _flush_files()
            write_line(
                f"this process has forked while it held {forks.holds[0].label}, and now exits. Its child keeps running"
                " but does not hold it, so another process may get it: acquire after the fork, in the child"
            )
            os._exit(1)  # an exit handler has no other way to change the status


def _flush_files() -> None:
    """Writes what the program's files have buffered, as the interpreter would have done at its end."""
    classes = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)
    files = [each for each in gc.get_objects() if issubclass(type(each), classes)]
    for file in (*files, sys.stdout, sys.stderr):
        with contextlib.suppress(Exception):  # it may be closed or broken
            file.flush()


def install_daemon_check() -> None:
    """Registers the hooks for the check at exit, for this process and its children."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_note_holds_before_fork, after_in_child=_note_fork_in_child)
