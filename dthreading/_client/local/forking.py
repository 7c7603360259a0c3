# SPDX-License-Identifier: Apache-2.0
"""Private objects across a fork: the parent creates them in the group, and keeps them for the child.

A private object lives while some process uses it. One that the parent has never used would be created by the child and
end with it: after `Process(target=work, args=(results,))` and `join`, `results` would be empty. So before a fork the
parent attaches to all its private objects. A daemon's parent, on the other hand, ends before the child has used
anything; so the parent tells the group that it is outlived (see `lineage`). If an object ends all the same, the
child creates it anew only if it was unused at the fork, or the group is too old to keep it.

Locks are exempt: their state ends with the sessions that hold or wait for them, so a free lock can be created by its
first user. A process that has only free locks needs neither a group nor a thread to fork.

Local objects (see `local`) are shared before the fork, except queues (see `on_demand`). If that fails, because the
group is unreachable, the object stays with the parent and the child gets its own.

The parent must not detach either: `Process(target=work, args=(Event(),)).start()` leaves it no proxy, and the child may
not have used its own yet. So the objects are kept while the child runs, and are `travelling`, like pickled ones.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import contextlib
import os
import sys
from typing import Final

from dthreading._client.calls import runtime
from dthreading._client.discovery import embedded
from dthreading._client.kinds import Family, kinds_of
from dthreading._client.local import on_demand
from dthreading._client.process import lineage
from dthreading._client.process.logger import logger
from dthreading._client.proxies import local
from dthreading._client.proxies.lifetimes import Pin, travelling
from dthreading._client.proxies.process_records import is_made_anew
from dthreading._client.proxies.proxy import Proxy, private
from dthreading._client.session.calls import WAIT_EVENT, Target
from dthreading._client.settings import config
from dthreading.wire.handles import EXISTS
from dthreading.wire.messages import Lifetime

__all__ = ["install"]

_LOCKS: Final = kinds_of(Family.LOCK)


def _before_fork() -> None:
    if _starts_a_command():
        return
    _share_all()
    alive = _alive()
    _register_classes([proxy for proxy in alive if proxy._proxy_kind == "Object" and not proxy._proxy_target.known])
    travelling.update([proxy._proxy_target for proxy in alive])
    unused = [
        proxy
        for proxy in alive
        if not proxy._proxy_target.known and proxy._proxy_kind not in _LOCKS and _try_resolve(proxy)
    ]
    with_data = [proxy for proxy in alive if proxy._proxy_kind not in _LOCKS]
    for proxy in with_data:
        target = proxy._proxy_target
        if target.known and not is_made_anew(target.kind, target.arguments):
            target.flags |= EXISTS
    if with_data:
        on_demand.keep_for_child(*(proxy._proxy_pin for proxy in with_data))
    if (with_data or _lent()) and lineage.before_fork() and with_data and not unused:
        _repeat_note(with_data[0])
    if not unused:
        return
    first, *others = unused
    targets = tuple(other._proxy_target for other in others)
    try:
        # One call attaches to all. A fork must not wait a whole lease for a group that is away, so it is a timed one.
        session = first._proxy_call(*first._proxy_probe, WAIT_EVENT, local.share_timeout_s(), targets).session
    except Exception:  # noqa: BLE001 - the error comes again when they are used
        session = 0
    for target in targets:
        target.known = session != 0
    if not session:
        logger.warning(
            "the group did not answer before a fork: of %r, and of %d more, parent and child may use two different"
            " objects", first._proxy_target, len(targets),
        )  # fmt: skip


def _repeat_note(proxy: Proxy) -> None:
    """Has the group hear of the fork before it happens, by attaching to that object once more."""
    known = proxy._proxy_target
    again = Pin(Target(known.namespace, known.name, known.kind, known.arguments, known.lifetime, create=False))
    with contextlib.suppress(Exception):  # the next note says the same
        runtime.client().call(again.target, *proxy._proxy_probe, WAIT_EVENT, local.share_timeout_s())


def _lent() -> list[on_demand.SharedOnDemand]:
    """The private queues that a fork leaves with the parent."""
    objects = [reference() for reference in list(local.local_objects)]
    return [one for one in objects if isinstance(one, on_demand.SharedOnDemand)]


def _starts_a_command() -> bool:
    """Whether uvloop is starting a subprocess, for which it runs the fork hooks. It has no Python frames, so the
    calling frame is at an await or in the loop's runner, not at a call of `fork`.
    """
    frame = sys._getframe(1).f_back
    if "uvloop" not in sys.modules or frame is None:
        return False
    from dthreading._client.naming.bytecode import operation_at  # noqa: PLC0415 - for uvloop alone

    return operation_at(frame.f_code, frame.f_lasti) == "SEND" or frame.f_globals.get("__name__") == "asyncio.runners"


def _register_classes(unused: list[Proxy]) -> None:
    """Creates unused objects of users' classes one by one, since the group may not have their classes yet."""
    try:
        for proxy in filter(_try_resolve, unused):
            proxy._proxy_exist(WAIT_EVENT, local.share_timeout_s())
    except Exception as error:  # noqa: BLE001 - the error comes again when they are used
        logger.debug("before a fork: %s", error)


_unshared: Final[dict[int, Exception]] = {}
"""What could not be shared with the next child, by id, and why."""


def _share_all() -> None:
    """Moves each local object to the group, or leaves it to its first user."""
    seed = f"{os.urandom(16).hex()}-"
    _unshared.clear()
    no_group = _why_no_group() if local.local_objects else None
    for reference in list(local.local_objects):
        private = reference()
        if no_group is not None:
            _unshared[id(private)] = no_group
            continue
        try:
            with local.busy(private), local.sharing:
                is_left = not isinstance(private, local.Local) or private._local_before_fork(reference, seed)
            if private is not None and not is_left:
                local.share(private)
        except Exception as error:  # noqa: BLE001 - the error comes again when they are used
            _unshared[id(private)] = error
    if _unshared:
        logger.warning(
            "%d private objects could not be shared before a fork, and stay the parent's: %s",
            len(_unshared), next(iter(_unshared.values())),
        )  # fmt: skip


def _why_no_group() -> Exception | None:
    """The error, if this user cannot have a group at all. Then no lock may be left to its first user: it would be
    unusable.
    """
    try:
        if not runtime.has_group() and config.current().embedded:
            embedded.check_place()
    except Exception as error:  # noqa: BLE001 - invalid settings give no group either
        return error
    return None


def _after_fork_in_child() -> None:
    for proxy in _alive():
        proxy._proxy_target.known = False
    for reference in list(local.local_objects):
        private = reference()
        if private is not None:
            private._local_inherited(_unshared.get(id(private)))
    for queue in _lent():  # if the parent has ended, a child moves its own copy, which the other children need too
        if queue._local_is_elsewhere() and not (named := queue._local_name()).keeper:
            queue._proxy_named = named._replace(keeper=lineage.parent())
    on_demand.after_fork_in_child()


def _alive() -> list[Proxy]:
    proxies = [reference() for reference in list(private.values())]
    return [
        one
        for one in proxies
        # Meanwhile a Condition may have given a lock its name.
        if one is not None and not isinstance(one, local.Local) and one._proxy_target.lifetime == Lifetime.PRIVATE
    ]


def _try_resolve(proxy: Proxy) -> bool:
    named = proxy._proxy_named
    try:
        if not proxy._proxy_resolved:
            proxy._proxy_resolve()
    except Exception:  # noqa: BLE001 - strict naming: the error comes again when the object is used
        proxy._proxy_named = named
        return False
    return True


def install() -> None:
    """Registers the fork hooks, for this process and its children."""
    runtime.exit_hooks.append(lineage.before_exit)
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(
            before=_before_fork, after_in_parent=on_demand.after_fork_in_parent, after_in_child=_after_fork_in_child
        )
