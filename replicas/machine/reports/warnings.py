# SPDX-License-Identifier: Apache-2.0
"""Makes the warnings that a program gets when it attaches or exits, about state that it probably does not expect.

- The data of unnamed objects is about to end with the process, or a new run has discarded it.
- The program opens a semaphore, a queue or a rate limiter with a limit that a resize has replaced. It may use the
  object, but gets the new limit and not the one in its code.
- A new process opens an unnamed Event that an exited process has set. A module's `stopping = Event()` is shared, so one
  worker's shutdown stops all the workers that are started later.
"""

from collections.abc import Callable, Iterator
from typing import Final

from dthreading._system.nonces import is_no_younger
from dthreading.wire.identifiers import flags_of, left_out
from dthreading.wire.messages import COLLECTIONS, Attach, Lifetime, exit_warning_text, is_test_run, note_in
from replicas.machine.core import Machine
from replicas.machine.state import MachineState
from replicas.objects.clock import HostClocks
from replicas.objects.owners import is_run, process_key
from replicas.objects.ready_made import Rate, rate_in_arguments
from replicas.objects.resizable import LIMIT, Resizable
from replicas.objects.user_object import UserObject

# --- Discarded data


def data_of_run(state: MachineState, key: str) -> list[tuple[str, str, int]]:
    """Returns the kind, name and size of each unnamed queue or container of that owner that is not empty."""
    found = []
    for obj in state.registry.owners[key].objects.values():
        # An object whose `run` differs is private or has another owner. A temporary object is meant to end, and in a
        # test run not even a name would keep the data.
        if obj.run != key or obj.is_temporary or is_test_run(obj.namespace) or obj.fault is not None:
            continue
        if size := obj.summary().get("entries" if obj.kind in COLLECTIONS else "size", 0):
            found.append((obj.kind, obj.name, size))
    return found


def warnings_at_exit(state: MachineState, session_id: int) -> Iterator[tuple[str, str]]:
    """Yields a namespace and a warning for each run with data that would finish if this session were closed now."""
    session = state.sessions.get(session_id)
    for key in () if session is None else session.owners:
        if is_run(key) and state.registry.owners[key].sessions == 1 and (data := data_of_run(state, key)):
            namespace, _, _ = key.rpartition("\0")
            yield namespace, exit_warning_text(data)


def lifetime_warning(state: MachineState, attach: Attach, read_clocks: Callable[[], HostClocks]) -> str | None:
    """Returns the warning for a client's note (see `machine/lifetimes.py`) that has yet to be applied, or None.

    It warns if the object's data was discarded, although the process began before the object's run finished. Such a
    process may have counted on the data. One that began later expects a new object.
    """
    discard = state.registry.owners.discards.get((attach.namespace, attach.name))
    if discard is None or attach.lifetime != Lifetime.AUTOMATIC:
        return None
    note = note_in(attach)
    if note is None or process_key(note.process) in discard.keepers:
        return None  # a process that had used the object gets an error instead
    # The group's time is this host's monotonic time plus an offset, which is known once the host has logged a reading.
    host = read_clocks()
    offset_us = state.clock.offsets.get(host.boot)
    if offset_us is None:
        return None
    began_us = host.steady_us + offset_us - 1000 * note.age_ms
    if began_us >= discard.finished_us:
        return None
    return (
        f"the data of the unnamed {discard.kind} {attach.name!r} was discarded after this process began:"
        f" {discard.reason}. Importing its module does not keep it: give it a name= if separate programs share it"
    )


# --- Replaced limits

_LIMIT_LEFT_OUT: Final = left_out(LIMIT)
"""The flag of a handle whose program has not passed a limit."""


def overridden_limit_warning(state: MachineState, attach: Attach) -> str | None:
    """Returns the warning for a session that attaches with a replaced limit, or None."""
    obj = state.registry.find(attach.namespace, attach.name)
    if obj is None or obj.has_own_limits or obj.kind != attach.kind or attach.lifetime == Lifetime.PRIVATE:
        return None
    match obj, attach.arguments:
        case Resizable() as resizable, (limit, *_) if resizable.resized:
            if not flags_of(attach.handle) & _LIMIT_LEFT_OUT:
                return _warning_of_limit(resizable, limit)
        case UserObject() as limiter, (_, bytes(encoded_arguments), *_) if limiter.rates:
            # A RateLimiter is a replicated class, so its rate is among the encoded arguments of its constructor.
            return _warning_of_rate(limiter, rate_in_arguments(encoded_arguments))
    return None


def _warning_of_limit(obj: Resizable, limit: object) -> str | None:
    """Warns if `limit` is a former limit of the semaphore or queue."""
    current = obj.resized[-1]
    if limit == current or not obj.has_seen(limit):
        return None
    return _warning(obj.kind, obj.name, str(current), f"{obj.parameter_names[LIMIT]}={limit}")


def _warning_of_rate(limiter: UserObject, rate: Rate | None) -> str | None:
    """Warns if `rate` is a former rate of the rate limiter."""
    *former, current = limiter.rates
    if rate is None or rate == current:
        return None
    _, encoded_arguments, *_ = limiter.arguments
    if rate not in (rate_in_arguments(encoded_arguments), *former, *limiter.seen_limits):
        return None
    return _warning("RateLimiter", limiter.name, _format_rate(current), _format_rate(rate))


def _format_rate(rate: Rate) -> str:
    return f"{rate.calls:g} calls in {rate.seconds:g} s"


def _warning(kind: str, name: str, current: str, requested: str) -> str:
    return f"the {kind} {name!r} was resized to {current}, which overrides this program's {requested}"


# --- Events that an earlier process has set


def stale_event_warning(machine: Machine, attach: Attach) -> str | None:
    """Returns the warning for the session that sends `attach`, or None if the object is not such an Event."""
    event = machine.registry.find(attach.namespace, attach.name)
    if event is None:
        return None
    if event.run in machine.registry.owners.finished:
        return None  # attaching resets the Event, unless the attaching process took part in the finished run
    # While an unnamed Event is set, `setter` is the nonce of the session that set it; otherwise it is empty. Objects of
    # other kinds lack the attribute, and the daemon's layer may not import the Event's class to test for it.
    setter: bytes = getattr(event, "setter", b"")
    session = machine.sessions.get(attach.session)
    if not setter or session is None:
        return None
    if machine.sessions.opened_with(setter) is not None:  # the setter still runs
        return None
    # A process that is as old as the setter may expect the Event, like a parent that waits for its child.
    if is_no_younger(session.nonce, setter):
        return None
    return (
        f"the Event {attach.name!r} was set by a process that has exited: an Event made at module level is shared by"
        " all processes. If it is meant for one process, as a shutdown event is, write Event(private=True); if it is"
        " meant for all, give it a name="
    )
