# SPDX-License-Identifier: Apache-2.0
"""One place of a model: the search's interface to a process, and a numbering of all its objects and inboxes.

A step depends only on the process and its inbox, so the code runs once per (object, event) and the result is
cached. This module knows nothing of the other places.
"""

from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import Any, NamedTuple

from tests.faults.model_check.fingerprints import fingerprint, restore, save

LIVE_MAX = 4096
"""How many objects of a place are cached for inspection. Accesses have good locality."""


class OutOfScope(Exception):
    """The move would leave the scope, so it is not made."""


class Output(NamedTuple):
    """A message that a process sends in one move."""

    target: int
    message: Hashable


class Process:
    """One place of the model. It creates, advances and checks its object; the explorer only copies the object."""

    name: str
    """The name shown in traces."""

    forgets_nothing = False
    """Whether the inbox is a set that only drops messages that can have no effect.

    Receiving more messages then never disables a move, which `Explorer` exploits.
    """

    def start(self) -> Any:
        """Return the initial object."""
        raise NotImplementedError

    def empty(self) -> Hashable:
        """Return the initial inbox."""
        raise NotImplementedError

    def receive(
        self, live: Any, inbox: Any, messages: Sequence[Hashable], idle: Callable[[Hashable], bool]
    ) -> Hashable:
        """Return the inbox after `messages` have arrived, or with none, after the object has changed.

        Messages that can no longer have an effect may be dropped. `idle` tells whether an event has no effect on the
        object in its current state.
        """
        raise NotImplementedError

    def choices(self, live: Any, inbox: Any) -> Iterator[tuple[Hashable, Hashable]]:
        """Yield every possible move as (event, remaining inbox)."""
        raise NotImplementedError

    def react(self, live: Any, event: Any) -> list[Output]:
        """Make a move. Raise `OutOfScope` if it leaves the scope; any other exception is a violation."""
        raise NotImplementedError

    def spent(self, live: Any) -> tuple[int, ...]:
        """Return how much of each shared budget the object has used."""
        return ()

    def facts(self, live: Any) -> Hashable:
        """Return the facts that the global invariants check."""
        raise NotImplementedError

    def is_inevitable(self, event: Hashable) -> bool:
        """Return whether the event is certain to happen. A state without such an event is quiescent."""
        return True

    def describe(self, event: Hashable) -> str:
        """Describe an event."""
        return str(event)


class Addition:
    """Messages that arrive at one place together, and their effect on each of its configurations."""

    __slots__ = ("messages", "shifts", "target")

    def __init__(self, target: int, messages: tuple[Hashable, ...]) -> None:
        self.target = target
        self.messages = messages
        self.shifts: dict[int, int] = {}  # configuration -> what to add to the packed state


class Move(NamedTuple):
    shift: int  # what to add to the packed state, besides the additions
    outs: tuple[Addition, ...]
    price: int  # its cost in each budget, packed
    is_inevitable: bool
    event: Hashable
    error: str

    @property
    def only_sends(self) -> bool:
        """Whether the move changes only other places' inboxes."""
        return not self.shift and not self.price and not self.error


class Place[P: Process]:
    """A process with its objects and its (object, inbox) configurations, numbered in order of discovery."""

    def __init__(self, process: P) -> None:
        self.process = process
        self.saved: list[bytes] = []
        self.spent: list[int] = []  # by configuration
        self.facts: list[int] = []  # by configuration
        self._spent_of: list[int] = []  # by object
        self._facts_of: list[int] = []  # by object
        self._numbers: dict[Hashable, int] = {}
        self._fact_numbers: dict[Hashable, int] = {}
        self.fact_values: list[Hashable] = []
        self.reactions: dict[tuple[int, Hashable], tuple[int, list[Output], str]] = {}
        self.configurations: list[tuple[int, Hashable]] = []
        self._configuration_numbers: dict[tuple[int, Hashable], int] = {}
        self.moves: list[list[Move] | None] = []
        self.send_moves: list[list[Move] | None] = []
        self._live: dict[int, Any] = {}

    def intern(self, live: Any) -> int:
        key = fingerprint(live)
        number = self._numbers.get(key)
        if number is None:
            number = self._numbers[key] = len(self.saved)
            self.saved.append(save(live))
            self._spent_of.append(sum(amount << 8 * index for index, amount in enumerate(self.process.spent(live))))
            facts = self.process.facts(live)
            fact = self._fact_numbers.setdefault(facts, len(self._fact_numbers))
            if fact == len(self.fact_values):
                self.fact_values.append(facts)
            self._facts_of.append(fact)
        return number

    @property
    def reached(self) -> set[Hashable]:
        """Return the fingerprints of all objects reached."""
        return set(self._numbers)

    def look(self, number: int) -> Any:
        """Return the object with that number, which must not be modified."""
        live = self._live.get(number)
        if live is None:
            if len(self._live) > LIVE_MAX:
                self._live.clear()
            live = self._live[number] = restore(self.saved[number])
        return live

    def receive(self, number: int, inbox: Hashable, messages: Sequence[Hashable]) -> int:
        """Return the configuration after messages have arrived at the object with that number."""

        def idle(event: Hashable) -> bool:
            return self.react(number, event) == (number, [], "")

        return self.configuration(number, self.process.receive(self.look(number), inbox, messages, idle))

    def configuration(self, number: int, inbox: Hashable) -> int:
        key = (number, inbox)
        found = self._configuration_numbers.get(key)
        if found is None:
            found = self._configuration_numbers[key] = len(self.configurations)
            self.configurations.append(key)
            self.moves.append(None)
            self.send_moves.append(None)
            self.spent.append(self._spent_of[number])
            self.facts.append(self._facts_of[number])
        return found

    def react(self, number: int, event: Hashable) -> tuple[int, list[Output], str]:
        """Return (next object, outputs, violation). The object is -1 if the move is not possible."""
        known = self.reactions.get((number, event))
        if known is None:
            live = restore(self.saved[number])
            try:
                outputs = self.process.react(live, event)
            except OutOfScope:
                known = (-1, [], "")
            except Exception as error:
                known = (-1, [], f"{type(error).__name__}: {error}")
            else:
                known = (self.intern(live), outputs, "")
            self.reactions[number, event] = known
        return known
