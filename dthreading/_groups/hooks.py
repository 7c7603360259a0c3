# SPDX-License-Identifier: Apache-2.0
"""Extends the client for a process that uses several groups. The package's `__init__` installs these hooks.

They do three things:

- They recognize a group by the id that its replicas report. `find_group` finds the group of an unpickled proxy, and
  `warn_of_second_session` warns if one group is reached under two keys.
- `close_when_idle` closes the client of a group that the program has stopped using, with its session, thread and
  descriptors. A later `Group` with the same key gets a new client. So a client is closed only if nothing depends on its
  session.
- `check_holds_elsewhere` checks a change that is made under a lock of another group. The group that makes the change
  knows nothing of that lock, and cannot refuse the change if the lock is lost.
"""

import contextlib
from collections.abc import Sequence
from typing import Final

from dthreading._client.containers.nested_values.lost_changes import warn
from dthreading._client.handles.origins import SERVERS_OMITTED
from dthreading._client.holds import caller_holds, fencing
from dthreading._client.process import deadlines, logger
from dthreading._client.process.stacks import describe
from dthreading._client.session.calls import CHANGES, OWN_GROUP, CallPolicy, SessionKey, Target
from dthreading._client.settings import config
from dthreading._client.transport import runtime
from dthreading._client.transport.life_cycle import new_wake
from dthreading._client.transport.session_events import holds_anything
from dthreading._groups import scopes
from dthreading._groups.scopes import is_under_test, namespaces_in
from dthreading._system.os_calls import Thread, monotonic, sleep
from dthreading.errors import GroupUnreachable, WrongGroup
from dthreading.wire.identifiers import descends

# --- Recognizing groups by their ids

POLL_S: Final = 0.005
"""How often a search checks which groups have answered."""

_not_found: Final[set[str]] = set()
"""The ids of the groups for which a search has timed out."""


def find_group(target: Target, cluster: str, servers: Sequence[str]) -> str:
    """Returns the key of the group with the id `cluster`, or else of one that is related to it by a restore.

    `servers` are those that the pickle names. They are never contacted.
    """
    keys = _candidates(target, servers)
    if is_under_test():
        return keys[0]
    # Connecting to the embedded group may start it, so that is left until last unless the pickle is from there.
    is_from_embedded = not servers and servers != SERVERS_OMITTED
    first = [key for key in keys if is_from_embedded or key != OWN_GROUP or config.is_configured()]
    if cluster not in map(_id_of, keys):
        _connect_until_found(first, cluster)
    if not any(_is_related(key, cluster) for key in keys):
        _connect_until_found([key for key in keys if key not in first], cluster)
    if related := [key for key in keys if _is_related(key, cluster)]:
        return min(related, key=lambda key: _id_of(key) != cluster)
    if silent := [_title(key) for key in keys if not _id_of(key)]:
        _not_found.add(cluster)
        raise GroupUnreachable(f"{target} may belong to {' or '.join(silent)}, where no session could be opened")
    raise WrongGroup(f"{target} belongs to the group {cluster}, which is neither this process's nor that of a Group")


def has_reached(target: Target, cluster: str, servers: Sequence[str]) -> bool:
    """Returns whether `find_group` would return without contacting a group."""
    return is_under_test() or cluster in map(_id_of, _candidates(target, servers))


def is_down(target: Target, cluster: str, servers: Sequence[str]) -> bool:
    """Whether `find_group` has timed out, and a group that may be the right one can still answer. It never blocks."""
    keys = _candidates(target, servers)
    if cluster not in _not_found or is_under_test() or any(_is_related(key, cluster) for key in keys):
        return False
    silent = [runtime.client(key) for key in keys if not _id_of(key)]
    for client in silent:
        if client.service.session is None or client.service.session.over:
            client.service.when_open(new_wake())
    return any(map(_may_answer, silent))


def _may_answer(client: runtime.Client) -> bool:
    """Returns False if the group has refused this process, or is an embedded one, which has then failed to start."""
    is_refused = not isinstance(client.service.dialer.last_error, GroupUnreachable | None)
    return client.may_wait() and not is_refused and not client.settings.embedded


def _candidates(target: Target, servers: Sequence[str]) -> list[str]:
    """Returns one key for each set of servers, the likeliest first. So a copy of a proxy stays in its original's
    session.
    """
    is_of_own = servers != SERVERS_OMITTED

    def rank(key: str) -> tuple[bool, ...]:
        return (key == OWN_GROUP) != is_of_own, target.namespace not in namespaces_in(key), not _id_of(key)

    by_servers: dict[frozenset[str], str] = {}
    for key in sorted([OWN_GROUP, *config.other_groups], key=rank):
        settings = config.of_group(key)
        if not settings.has_no_group or runtime.is_in_process():
            by_servers.setdefault(frozenset(settings.servers), key)
    return list(by_servers.values())


def _connect_until_found(keys: list[str], cluster: str) -> None:
    """Connects to all these groups at once, so that one that is down does not delay the others."""
    if not keys:
        return
    clients = [runtime.client(key) for key in keys]
    for client in clients:
        client.service.when_open(new_wake())
    until = monotonic() + max(client.answer_s() for client in clients)
    while monotonic() < until:
        ids = [_id_of(key) for key in keys]
        if cluster in ids or all(ids):
            return
        if any(client.is_starting() for client in clients):
            deadlines.restart()
        elif deadlines.has_passed():
            return
        sleep(POLL_S)


def warn_of_second_session(session: SessionKey) -> None:
    """Warns if a new session reaches objects that the process also reaches under another key."""
    cluster = _id_of(session.group)
    if not cluster:
        return
    for key in runtime.clients.copy().keys() - {session.group}:
        if _id_of(key) == cluster and namespaces_in(key) & namespaces_in(session.group):
            one, another = sorted([_title(key), _title(session.group)])
            logger.report(
                f"{one} and {another} are the same group and namespace. Each has a session, as two processes would,"
                " so an RLock that a thread holds through one blocks it through the other"
            )


def _id_of(key: str) -> str:
    """Returns the id of that group; "" until it has answered."""
    client = runtime.clients.get(key)
    return client.service.dialer.cluster if isinstance(client, runtime.Client) else ""


def _is_related(key: str, cluster: str) -> bool:
    known = _id_of(key)
    return bool(known) and (known == cluster or descends(known, cluster) or descends(cluster, known))


def _title(key: str) -> str:
    return key or "the process's own group"


# --- Closing idle clients

IDLE_S: Final = 2.0
"""The time between two checks. A client is closed at the second that finds it unused, if it has had no call since.

So a program that makes an equal `Group` for each request keeps one session while it is busy.
"""


def close_when_idle(client: runtime.Client) -> None:
    """Has the service thread of a new client check regularly whether that client is still used."""
    key = client.settings.key
    due = 0.0
    uses_when_unused: int | None = None

    def check(now: float) -> float | None:
        nonlocal due, uses_when_unused
        if now < due:
            return due
        due = now + IDLE_S
        former, uses_when_unused = uses_when_unused, scopes.uses[key] if _is_unused(client) else None
        if former is not None and former == uses_when_unused:
            with contextlib.suppress(RuntimeError):  # no thread can be started; `close` waits for the calling one
                Thread(target=_close, args=(client,), name="dthreading-close", daemon=True, is_brief=True).start()
        if not scopes.is_in_use(key):
            client.service.detach_soon()
        return due

    client.add_periodic_task(check)


def _close(client: runtime.Client) -> None:
    runtime.close_if(client, lambda: _is_unused(client))


def _is_unused(client: runtime.Client) -> bool:
    """Returns whether the program has no object that leads to the client, and its session holds nothing."""
    if scopes.is_in_use(client.settings.key) or client.service.is_behind():
        return False
    session = client.service.session
    if session is None:
        return True
    if session.notes.runs_joined or session.deferred_calls or holds_anything(session):
        return False
    return session.over or not (session.attachment_ids or session.pending or session.in_flight())


# --- Holds in other groups

_warned: Final[set[tuple[str, str]]] = set()
"""The groups of the hold and of the change, for each warning so far."""


def check_holds_elsewhere(target: Target, operation: str, policy: CallPolicy) -> None:
    """Raises LockLost if the caller has lost a hold in another group. Otherwise warns, once for each pair of groups."""
    is_change = policy.on_lost is CHANGES and not policy.only_waits
    for group in runtime.clients.copy().keys() - {target.group}:
        held = caller_holds.oldest_hold(group)
        if held is None:
            continue
        if not runtime.client(group).holds_are_valid(held.session):
            raise fencing.refusal(target, operation, held, group)
        fencing.check_not_forced(target, operation, group)
        if is_change and (group, target.group) not in _warned:
            warn(
                f"{held.lock} cannot fence {describe(operation, target)}, which is in another group: the change may"
                " still happen after another process has become the holder. Keep a lock in the group of the objects"
                " that it guards"
            )
            _warned.add((group, target.group))  # not reached under an error filter, which so refuses every such change
