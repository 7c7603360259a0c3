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

The children of the fork server of `multiprocessing` share nothing, so the hooks leave its forks to `fork_server`.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

import contextlib
import os
import sys
from collections.abc import Iterable, Iterator
from typing import Any, Final

from dthreading._client.discovery import embedded
from dthreading._client.forking import fork_server, lending
from dthreading._client.handles import private as handles_private
from dthreading._client.handles.lifetimes import Pin, in_transit
from dthreading._client.handles.proxy import Proxy, private_proxies
from dthreading._client.kinds import Family, kinds_of
from dthreading._client.naming import diagnostics
from dthreading._client.process import deadlines, identity
from dthreading._client.process import logger as client_logging
from dthreading._client.process.logger import logger
from dthreading._client.session.calls import WAIT_EVENT, Target
from dthreading._client.settings import config
from dthreading._client.transport import runtime
from dthreading._system.modules.installation import explained_imports
from dthreading._system.os_calls import urandom
from dthreading.errors import WrongGroup
from dthreading.wire.identifiers import EXISTS
from dthreading.wire.messages import Lifetime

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
        if fork_server.is_this_process():
            fork_server.before_fork()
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
    if fork_server.is_this_process():
        fork_server.after_fork_in_child()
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
    config.on_rebind.append(fork_server.leave_group)
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(
            before=_before_fork, after_in_parent=lending.after_fork_in_parent, after_in_child=_after_fork_in_child
        )
