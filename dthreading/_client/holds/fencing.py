# SPDX-License-Identifier: Apache-2.0
"""Refuses the changes that a thread or task makes under a lock or permit that it has lost.

Suppose that a thread runs `with lock: balances[key] = total`, and its process is paused beyond its lease inside the
block. The group ends the session, and gives the lock to another process. When the thread goes on, the client opens a
new session. A write in that session would overwrite the new holder's work.

So a change that is made under a *hold*, an acquired lock or permit, is tied to the session of that hold, and is never
retried in another. A session's calls end with it, as its holds do, so the change cannot happen after the lock has
passed on. We say that the hold *fences* the change. Each call asks `session_for` which session it is tied to. If the
caller has holds in several sessions, the earliest one counts, since that is the one which may have been lost.

Three cases need more:

- A lock that an operator has taken ends without its session. Changes under it are refused once the process has heard.
- A job can be stopped without its session too. So a change names its `task()` blocks, and the group checks them.
- A hold fences only the objects of its own group. `_groups.hooks` checks the changes in other groups.

`caller_holds` finds the caller's holds. Since every change passes through `session_for`, that function also has
`direct_changes` check a change inside the block of a transaction.
"""

from collections.abc import Callable
from typing import Final

from dthreading._client.holds.caller_holds import FencingHold, oldest_hold, own_holds
from dthreading._client.holds.direct_changes import innermost
from dthreading._client.holds.losses import ending_of
from dthreading._client.holds.records import note_change
from dthreading._client.kinds import Family, kinds_of
from dthreading._client.process import pending_writes
from dthreading._client.process.stacks import describe
from dthreading._client.session.calls import (
    ANY_SESSION,
    CALL,
    CHANGES,
    TAKES,
    CallPolicy,
    Request,
    SessionInBlocks,
    Target,
)
from dthreading._client.settings.config import other_groups
from dthreading._client.transport import runtime
from dthreading.errors import LockLost
from dthreading.wire.kinds.containers import TRANSACT
from dthreading.wire.messages import Lifetime

FENCED_WAIT: Final = CALL._replace(only_waits=True)
"""Makes `session_for` check a wait that changes nothing, but must not outlast the caller's holds."""

_UNNAMED: Final = int(Lifetime.AUTOMATIC)  # a member of an enum is slow to look up

_LOCKS: Final = kinds_of(Family.LOCK)

block_sources: Final[list[Callable[[str], tuple[int, ...]]]] = []
"""Hooks that return the tokens of the unfinished `task()` blocks that the caller is inside, in a group."""

checks_of_other_groups: Final[list[Callable[[Target, str, CallPolicy], None]]] = []
"""Hooks that check a call against the caller's holds in other groups."""


def follows_writes(policy: CallPolicy) -> bool:
    """Whether `pending_writes` must precede a call with this policy: the call may wait, or change something."""
    return policy.parks or policy.on_lost is not TAKES


def prepare(request: Request) -> Request:
    """Prepares an asynchronous call: makes the pending writes, and ties the request to the caller's hold, if any."""
    if pending_writes.sources and follows_writes(request.policy):
        pending_writes.write(request.target.group)
    if request.within:
        return request
    session = session_for(request.target, request.operation, request.policy)
    return request._replace(within=session) if session else request


def session_for(target: Target, operation: str, policy: CallPolicy) -> int:
    """The session in which the caller has to make that call, or `ANY_SESSION`.

    Calls that change an object are fenced. Those that read, wait, acquire or give something back are not. A `get` is
    refused after a loss, since its item could not be passed on; once begun, it goes on in the next session.

    Raises:
        LockLost: it is a change or a `get`, and the caller has lost a lock or permit that it has not released yet.

    """
    is_change = policy.on_lost is CHANGES
    if policy.gives_back or not (is_change or policy.consumes_item):  # a `get` uses up its item
        return ANY_SESSION
    if is_change and operation != TRANSACT:
        if (direct := innermost.get()) is not None:
            direct.check(target)
        if target.lifetime == _UNNAMED and not policy.only_waits:  # all changes pass here, so they are noted here
            note_change(target)
    if other_groups:
        for check in checks_of_other_groups:
            check(target, operation, policy)
    if (held := oldest_hold(target.group)) is None:
        return ANY_SESSION
    client = runtime.client(target.group)
    if not client.holds_are_valid(held.session):
        raise refusal(target, operation, held, target.group)
    if client.forced_fences:  # saves a call
        check_not_forced(target, operation, target.group)
    if not is_change:
        return ANY_SESSION
    for blocks_in in block_sources:
        if blocks := blocks_in(target.group):
            within = SessionInBlocks(held.session)
            within.blocks = blocks
            return within
    return held.session


def check_not_forced(target: Target, operation: str, group: str) -> None:
    """Refuses the call with LockLost if an operator is known to have taken one of the caller's locks in `group`."""
    forced = runtime.client(group).forced_fences
    if not forced:
        return
    for hold in own_holds(with_inherited=True):
        if hold.fence in forced and hold.record.group == group and hold.record.kind in _LOCKS:
            raise LockLost(
                f"{describe(operation, target)} did not happen: the caller has acquired {hold.label} and not released"
                " it, but an operator has taken it with `dthreading release --force`"
            )


def refusal(target: Target, operation: str, held: FencingHold, group: str) -> LockLost:
    """Returns the error for a call under a hold that was lost in `group`."""
    return LockLost(
        f"{describe(operation, target)} did not happen: the caller has acquired {held.lock} and not released it,"
        f" but {ending_of(held.session, group)}; somebody else may hold it now{held.advice and ': '}{held.advice}"
    )
