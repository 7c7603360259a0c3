# SPDX-License-Identifier: Apache-2.0
"""The oracle of the crash search: decides whether the result of a recovery is allowed.

After a crash with atomic sectors (each old or new), recovery must return exactly one of the states allowed at
that point, with no doubtful slots and no corruption; a torn tail is truncated. With a torn sector it may also
refuse to open, report corruption, or mark unsynced slots doubtful. What it returns must still be correct and
include everything acknowledged.
"""

from typing import Any, NamedTuple

from replicas.paxos.values import NO_BALLOT, Ballot, Entry
from tests.replicas.storage.harness import CONFIGURATION, Model, View

__all__ = ["Allowed", "Outcome", "brief", "chain_at"]


def chain_at(slot: int) -> int:
    """An arbitrary chain value that is unique to that slot."""
    return slot * 0x1_0000_0001 + 7


class Outcome(NamedTuple):
    """The result of opening a directory. If it was refused or found corrupt, only that message counts."""

    refused: str | None = None
    rot: str | None = None
    view: View = View(None, NO_BALLOT, None, ())
    doubtful: frozenset[int] = frozenset()
    chosen: int = 0

    @property
    def told(self) -> str | None:
        return self.refused or self.rot

    @classmethod
    def of(cls, storage: Any) -> Outcome:
        recovered = storage.recovered
        if recovered.rot is not None:
            assert not recovered.durable.entries, "a corrupt directory returns entries"
            return cls(rot=recovered.rot)
        durable, header = recovered.durable, storage.snapshot
        snapshot = None
        if header is not None:
            snapshot = (header.slot, storage.read_snapshot(0, 1 << 20))
            assert len(snapshot[1]) == header.size
            assert (
                (durable.snapshot_slot, durable.chain)
                == (header.slot, header.chain)
                == (header.slot, chain_at(header.slot))
            )
            assert durable.configuration == CONFIGURATION
            assert header.digest == b"digest"
        else:
            assert (durable.snapshot_slot, durable.chain, durable.configuration) == (0, 0, None)
        first = durable.snapshot_slot + 1
        assert [told.slot for told in durable.entries] == list(range(first, first + len(durable.entries)))
        assert durable.chosen < min(durable.doubtful, default=durable.chosen + 1), "a doubtful slot counts as chosen"
        view = View(storage.identity, durable.promised, snapshot, durable.entries)
        return cls(None, None, view, durable.doubtful, durable.chosen)


class Allowed:
    """The outcomes allowed at one point. `untorn` means that no sector was torn, in this crash or an earlier one."""

    __slots__ = ("_chosen", "_doubtful", "_exactly", "_views", "key", "untorn")

    def __init__(self, models: tuple[Model, ...]) -> None:
        self._views = tuple(model.view() for model in models)
        self._chosen = max((model.chosen for model in models), default=0)
        self._doubtful: frozenset[int] = frozenset()
        self._exactly: Outcome | None = None
        self.untorn = True
        self.key: object = (self._views, self._chosen)

    def torn(self) -> Allowed:
        """The outcomes allowed at the same point if a sector is torn."""
        other = Allowed(())
        other._views, other._chosen, other._doubtful = self._views, self._chosen, self._doubtful
        other.untorn = False
        other.key = (self.key, "torn")
        return other

    def said(self, outcome: Outcome) -> Allowed:
        """Allows only this outcome from now on, since a replica may have acted on it."""
        other = Allowed(())
        other._views, other._chosen, other._doubtful = (outcome.view,), outcome.chosen, outcome.doubtful
        other._exactly = outcome
        other.untorn = self.untorn
        other.key = (outcome, self.untorn)
        return other

    def violation(self, outcome: Outcome) -> str | None:
        """Why this outcome is not allowed, if it is not."""
        if not self.untorn and outcome.told is not None:
            return None
        if self._exactly is not None:
            return None if outcome == self._exactly else f"it said before: {brief(self._exactly)}"
        if self.untorn:
            return self._strictly(outcome)
        violations = [violation for view in self._views if (violation := self._lost(view, outcome))]
        return violations[0] if len(violations) == len(self._views) else None

    def _strictly(self, outcome: Outcome) -> str | None:
        if outcome.told is not None:
            return "no sector was torn, so there is nothing to be told"
        if outcome.doubtful:
            return "no sector was torn, so there is nothing to doubt"
        if outcome.view not in self._views:
            return "this is none of what may be found:\n" + "\n".join(
                f"    {brief(Outcome(view=view))}" for view in self._views
            )
        floor = outcome.view.snapshot[0] if outcome.view.snapshot is not None else 0
        if not floor <= outcome.chosen <= max(floor, self._chosen):
            return f"up to {outcome.chosen} was never said to be chosen"
        return None

    def _lost(self, view: View, outcome: Outcome) -> str | None:
        """What this outcome lacks or invents compared with the view, ignoring doubtful slots."""
        said = outcome.view
        if (said.identity, said.snapshot) != (view.identity, view.snapshot):
            return "the identity or the snapshot is neither the old nor the new one"
        if said.promised != view.promised:
            return f"{said.promised} was promised instead of {view.promised}"
        truth = {entry.slot: entry for entry in view.entries if entry.slot not in self._doubtful}
        for entry in said.entries:
            if entry.slot not in outcome.doubtful and truth.get(entry.slot) != entry:
                return f"slot {entry.slot} holds what was never written there"
        missing = truth.keys() - {entry.slot for entry in said.entries} - outcome.doubtful
        if missing:
            return f"slots {sorted(missing)} are missing in silence"
        beyond = outcome.doubtful - truth.keys() - self._doubtful
        return f"slots {sorted(beyond)} were never written, and are doubted" if beyond else None


def brief(outcome: Outcome) -> str:
    """Describes an outcome in one line."""
    if outcome.told is not None:
        return f"{'refused' if outcome.refused else 'rot'}: {outcome.told}"
    identity, promised, snapshot, entries = outcome.view
    formation = "nobody" if identity is None else f"formed by {len(identity.formation or b'')} bytes"
    at = "no snapshot" if snapshot is None else f"snapshot {snapshot[0]} of {len(snapshot[1])} bytes"
    slots = ", ".join(_entry(entry) for entry in entries)
    doubt = f", doubtful {sorted(outcome.doubtful)}" if outcome.doubtful else ""
    return f"{formation}, promised {promised.round}.{promised.replica}, {at}, slots [{slots}]{doubt}"


def _entry(entry: Entry) -> str:
    ballot: Ballot = entry.ballot
    return f"{entry.slot}@{ballot.round}.{ballot.replica}:{len(entry.value)}"
