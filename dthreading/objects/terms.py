# SPDX-License-Identifier: Apache-2.0
"""Fences the changes of a thread or task that leads by a plain `Election.lead()`, as a lock would: see `fencing`.

A *term* begins when `lead()` returns. It ends when any thread of the process resigns or is elected, since the
leadership belongs to the process. Until then, a term whose session has ended is *lost*, and refuses its caller's
changes. A caller that stands again is freed at once, but the tasks that it has started are not.
"""

import weakref
from contextvars import ContextVar
from typing import Final

from dthreading._client.calls import runtime
from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.process_records import is_own
from dthreading._system import unpatched
lazy from dthreading._client.calls.client import Client
lazy from dthreading._client.session.calls import Target

__all__ = ["METHODS", "Term", "end", "new_in_task", "new_in_thread"]

METHODS: Final = frozenset({"lead", "resign"})
"""The methods of an election that begin and end a term, also where a subclass overrides them."""

_CURE: Final = "call resign() or lead() of that election before any further change"


class Term:
    """One call of `lead`, and the leadership that it may bring. Without `fences`, a `leading()` block does that."""

    def __init__(self, *, fences: bool) -> None:
        self._fences = fences
        self.is_pending = True
        """Whether the call may still return."""
        self.replaces: Term | None = None
        """The lost term of the same election, which no longer fences this one's caller."""
        self.held: fencing.Held | None = None
        """The leadership, from the beginning of the term to its end."""
        self._client: weakref.ref[Client] | None = None

    def stand(self, election: Target) -> None:
        """Precedes the call."""
        client = runtime.client(election.group)
        for session, former in _present.get(client, {}).get(election.address, {}).copy().items():
            if is_own(session) and not client.holds_are_valid(session):
                self.replaces = former

    def begin(self, election: Target, session: int) -> None:
        """Follows a call that has returned in that session."""
        end(election)
        self.replaces = None
        if not self._fences:
            return
        if _oldest_hold not in fencing.sources:  # only now, since every change asks each source
            fencing.sources.append(_oldest_hold)
        client = runtime.client(election.group)
        self._client = weakref.ref(client)
        _present.setdefault(client, {}).setdefault(election.address, {})[session] = self
        self.held = fencing.Held(session, f"the leadership of {election.name!r}", _CURE)

    def client(self) -> Client | None:
        """The client with which it began, if that is still in use. A forked child and a later test have their own."""
        client = self._client() if self._client is not None else None
        return client if client is not None and runtime.is_current(client) else None


class _ThreadTerms(unpatched.local):
    terms: tuple[Term, ...] = ()


_of_thread: Final = _ThreadTerms()

_of_task: Final[ContextVar[tuple[Term, ...]]] = ContextVar("dthreading.terms", default=())
"""The tasks and `to_thread` calls that a leader starts inherit its terms, as they do its locks."""

_present: Final = weakref.WeakKeyDictionary[object, dict[object, dict[int, Term]]]()
"""The terms that have begun and not ended, by client, election and session.

An election has several only with `testing.local`, whose simulated processes share one client.
"""


def new_in_thread(*, fences: bool) -> Term:
    """Returns a term for a call of `lead` by this thread."""
    term = Term(fences=fences)
    _of_thread.terms = (*_in_force(_of_thread.terms), term)
    return term


def new_in_task(*, fences: bool) -> Term:
    """Returns a term for a call of `lead` by this task."""
    term = Term(fences=fences)
    _of_task.set((*_in_force(_of_task.get()), term))
    return term


def end(election: Target) -> None:
    """Ends this process's term in that election, if it has one."""
    elections = _present.get(runtime.client(election.group), {})
    terms = elections.get(election.address, {})
    for session in filter(is_own, terms.copy()):
        if (term := terms.pop(session, None)) is not None:
            term.held = None
    if not terms:
        elections.pop(election.address, None)


def _in_force(terms: tuple[Term, ...]) -> list[Term]:
    """Those of a caller's terms that fence it, or may yet do so."""
    replaced = {term.replaces for term in terms}
    return [term for term in terms if (term.is_pending or (term.held and term.client())) and term not in replaced]


def _oldest_hold(group: str) -> fencing.Held | None:
    """Of the caller's terms in that group, the one with the earliest session."""
    client = runtime.clients.get(group)
    terms = _in_force(_of_thread.terms + _of_task.get())
    holds = [term.held for term in terms if term.client() is client]
    return min((held for held in holds if held is not None and is_own(held.session)), default=None)
