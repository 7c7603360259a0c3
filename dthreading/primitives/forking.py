# SPDX-License-Identifier: Apache-2.0
"""Private objects across a fork: the parent makes what the child will find, and the child may make it anew.

A private object lives while some session uses it. Whatever the parent has never used would be made by the child, and
end with it: `Process(target=work, args=(results,))`, join, and `results` is empty. So before a fork the parent uses all
private objects that it has. And a daemon's parent ends at once, before the child has used anything: what ended with the
parent is made anew by the child, which is the only one that still has it.

Locks are spared that: what is in a lock ends with the sessions that hold it or wait for it, so a free one may be made
anew by whoever comes first. So a process that has nothing else to share needs no group for a fork, nor a thread.

What is local (`local`) is shared before the fork. What cannot be, since the group is away or an item cannot be sent,
stays the parent's, and the child has one of its own.

Nor may the parent let go of them at once: `Process(target=work, args=(Queue(),)).start()` leaves it no proxy, and the
child may not have been given the processor yet. So they *travel*, as those do that were pickled.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import os
import sys
from typing import Final

from dthreading import config
from dthreading.connection import embedded, runtime
from dthreading.connection.notifier import logger
from dthreading.kinds import Family, kinds_of
from dthreading.primitives import local
from dthreading.primitives.lifetimes import travelling
from dthreading.primitives.proxy import Proxy, private
from dthreading.session.calls import WAIT_EVENT
from dthreading.wire.messages import Lifetime

__all__ = ["install"]

_LOCKS: Final = kinds_of(Family.LOCK)


def _before_fork() -> None:
    if _starts_a_command():
        return
    _share_all()
    alive = _alive()
    _bring_classes([proxy for proxy in alive if proxy._proxy_kind == "Object" and not proxy._proxy_target.known])
    travelling.update([proxy._proxy_target for proxy in alive])
    unused = [
        proxy
        for proxy in alive
        if not proxy._proxy_target.known and proxy._proxy_kind not in _LOCKS and _is_settled(proxy)
    ]
    if not unused:
        return
    first, *others = unused
    targets = tuple(other._proxy_target for other in others)
    try:
        # One call attaches to all. A fork must not wait a whole lease for a group that is away, so it is a timed one.
        session = first._ask(*first._proxy_probe, WAIT_EVENT, local.soon_s(), targets).session
    except Exception:  # noqa: BLE001 - whoever uses them will hear of it
        session = 0
    for target in targets:
        target.known = session != 0
    if not session:
        logger.warning(
            "the group did not answer before a fork: of %r, and of %d more, parent and child may use two different"
            " objects", first._proxy_target, len(targets),
        )  # fmt: skip


def _starts_a_command() -> bool:
    """Whether this is uvloop, which runs the hooks of a fork for each subprocess. It has no frames: where a fork has a
    call, there stands an await, or what runs the loop.
    """
    frame = sys._getframe(1).f_back
    if "uvloop" not in sys.modules or frame is None:
        return False
    from dthreading.primitives.bytecode import operation_at  # noqa: PLC0415 - for uvloop alone

    return operation_at(frame.f_code, frame.f_lasti) == "SEND" or frame.f_globals.get("__name__") == "asyncio.runners"


def _bring_classes(unused: list[Proxy]) -> None:
    """The group may not know yet of which classes these are."""
    try:
        for proxy in filter(_is_settled, unused):
            proxy._proxy_exist(WAIT_EVENT, local.soon_s())
    except Exception as error:  # noqa: BLE001 - whoever uses them will hear of it
        logger.debug("before a fork: %s", error)


_kept: Final[dict[int, Exception]] = {}
"""What could not be shared with the next child, by id, and why."""


def _share_all() -> None:
    """What is local moves to the group, or is left for whoever comes to it first."""
    seed = f"{os.urandom(16).hex()}-"
    _kept.clear()
    nowhere = _nowhere() if local.homes else None
    for reference in list(local.homes):
        private = reference()
        if nowhere is not None:
            _kept[id(private)] = nowhere
            continue
        try:
            with local.busy(private), local.sharing:
                is_left = not isinstance(private, local.Local) or private._local_left(reference, seed)
            if private is not None and not is_left:
                local.share(private)
        except Exception as error:  # noqa: BLE001 - whoever uses them will hear of it
            _kept[id(private)] = error
    if _kept:
        logger.warning(
            "%d private objects could not be shared before a fork, and stay the parent's: %s",
            len(_kept), next(iter(_kept.values())),
        )  # fmt: skip


def _nowhere() -> Exception | None:
    """Why no group will ever have them: this user has no place for one. Locks that are left to it would be lost."""
    try:
        if not runtime.has_group() and config.current().embedded:
            embedded.check_place()
    except Exception as error:  # noqa: BLE001 - settings that make no sense lead nowhere, too
        return error
    return None


def _after_fork_in_child() -> None:
    for proxy in _alive():
        proxy._proxy_target.known = False
    for reference in list(local.homes):
        private = reference()
        if private is not None:
            private._local_inherited(_kept.get(id(private)))


def _alive() -> list[Proxy]:
    proxies = [reference() for reference in list(private.values())]
    return [
        one
        for one in proxies
        # Meanwhile a Condition may have given a lock its name.
        if one is not None and not isinstance(one, local.Local) and one._proxy_target.lifetime == Lifetime.PRIVATE
    ]


def _is_settled(proxy: Proxy) -> bool:
    named = proxy._proxy_named
    try:
        if not proxy._proxy_settled:
            proxy._proxy_settle()
    except Exception:  # noqa: BLE001 - strict naming: the user of the object will hear it again
        proxy._proxy_named = named
        return False
    return True


def install() -> None:
    """From here on, in this process and its children."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_before_fork, after_in_child=_after_fork_in_child)
