# SPDX-License-Identifier: Apache-2.0
"""Breadth-first search of all states that a few processes can reach, so the first violation has a shortest trace.

A model has one `Process` per place (process_states.py). A process is a live object with an inbox. It steps on its
own event or on a message from its inbox, and its output goes to other inboxes. The real code runs once per
(object, event); the much larger product of the processes' states is explored here as small integers.

Where inboxes are sets that only grow, a step that changes no object and only sends messages is taken at once,
with no alternatives. The resulting state can do everything that the previous one could (same objects, inboxes at
least as full, same budgets), so no violation is missed. Such sends are not separate steps: every state is closed
under them.
"""

import itertools
import time
from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from tests.faults.model_check.fingerprints import fingerprint
from tests.faults.model_check.process_states import Addition, Move, Output, Place, Process

BITS = 24
"""The bits for each process in a packed state. 16 million (object, inbox) pairs would not fit in memory anyway."""
_MASK = (1 << BITS) - 1


@dataclass(slots=True)
class Result:
    """The result of a search."""

    states: int = 0
    transitions: int = 0
    depth: int = 0
    complete: bool = False
    at_rest: int = 0
    objects: tuple[int, ...] = ()
    reactions: int = 0
    seconds: float = 0.0
    fault: str = ""
    trace: list[str] = field(default_factory=list)
    replay: str = ""

    def row(self) -> str:
        """Format the statistics as one line."""
        end = "all of it" if self.complete else ("FAULT" if self.fault else "cut short")
        return (
            f"{self.states:>11,} states {self.transitions:>12,} transitions, depth {self.depth:>3}, "
            f"{self.reactions:>8,} runs of the code, {self.seconds:7.1f} s, {end}"
        )


class Explorer:
    """Explores the product of the processes' state spaces.

    Args:
        processes: one for each place.
        check: checks the facts of all places and raises AssertionError; called once for each combination of facts.
        at_rest: the same, for quiescent states, in which no event is certain to happen.
        budgets: the limit of each budget, shared by all places.

    """

    def __init__(
        self,
        processes: Sequence[Process],
        check: Callable[[tuple[Any, ...]], None],
        *,
        at_rest: Callable[[tuple[Any, ...]], None] | None = None,
        budgets: tuple[int, ...] = (),
    ) -> None:
        self.places: list[Place[Process]] = [Place(process) for process in processes]
        self._check = check
        self._at_rest = at_rest
        self._budgets = budgets
        self._additions: dict[tuple[int, tuple[Hashable, ...]], Addition] = {}
        self._within: dict[int, bool] = {}
        self._parents: dict[int, int] = {}
        self._checked: set[tuple[int, ...]] = set()
        self.result = Result()
        self._closes = all(process.forgets_nothing for process in processes)

    # --- moves of one place

    def _moves(self, index: int, configuration: int) -> list[Move]:
        place = self.places[index]
        moves = place.moves[configuration]
        if moves is None:
            moves = place.moves[configuration] = list(self._find_moves(index, place, configuration))
        return moves

    def _find_moves(self, index: int, place: Place[Process], configuration: int) -> Iterator[Move]:
        number, inbox = place.configurations[configuration]
        process = place.process
        seen = set()
        for event, left in list(process.choices(place.look(number), inbox)):
            after, outputs, error = place.react(number, event)
            if error:
                yield Move(0, (), 0, True, event, error)
            if after < 0:
                continue
            own = place.receive(after, left, ())
            outs = self._outs(outputs)
            if (own, outs) in seen or (own == configuration and not outs):
                continue
            seen.add((own, outs))
            price = place.spent[own] - place.spent[configuration]
            shift = (own - configuration) << BITS * index
            yield Move(shift, outs, price, process.is_inevitable(event), event, "")

    def _send_moves(self, index: int, configuration: int) -> list[Move]:
        """Return the moves of a place that only send messages."""
        place = self.places[index]
        send_moves = place.send_moves[configuration]
        if send_moves is None:
            moves = self._moves(index, configuration)
            send_moves = place.send_moves[configuration] = [move for move in moves if move.only_sends]
            place.moves[configuration] = [move for move in moves if not move.only_sends]
        return send_moves

    def _closing(self, packed: int) -> Iterator[tuple[int, int, Move]]:
        """Apply all moves that only send messages. Yield the state after each, the place that moved, and the move."""
        state = self._unpack(packed)
        growing = self._closes
        while growing:
            growing = False
            for index, place in enumerate(self.places):
                send_moves = place.send_moves[state[index]]
                for move in self._send_moves(index, state[index]) if send_moves is None else send_moves:
                    before = packed
                    for addition in move.outs:
                        there = state[addition.target]
                        grown = addition.shifts.get(there)
                        packed += self._grow(addition, there) if grown is None else grown
                    if packed != before:
                        growing = True
                        state = self._unpack(packed)
                        yield packed, index, move

    def _closed(self, packed: int) -> int:
        for after, _, _ in self._closing(packed):
            packed = after
        return packed

    def _outs(self, outputs: list[Output]) -> tuple[Addition, ...]:
        sorted_out: dict[int, list[Hashable]] = {}
        for target, message in outputs:
            sorted_out.setdefault(target, []).append(message)
        outs = []
        for target, messages in sorted(sorted_out.items()):
            key = (target, tuple(messages))
            addition = self._additions.get(key)
            if addition is None:
                addition = self._additions[key] = Addition(*key)
            outs.append(addition)
        return tuple(outs)

    def _grow(self, addition: Addition, configuration: int) -> int:
        target = addition.target
        place = self.places[target]
        number, inbox = place.configurations[configuration]
        grown = place.receive(number, inbox, addition.messages)
        shift = addition.shifts[configuration] = (grown - configuration) << BITS * target
        return shift

    def _affordable(self, state: list[int], price: int) -> bool:
        """Return whether what all places have spent, plus `price`, is within every budget."""
        total = price
        for place, configuration in zip(self.places, state, strict=True):
            total += place.spent[configuration]
        known = self._within.get(total)
        if known is None:
            amounts = [total >> 8 * index & 255 for index in range(len(self._budgets))]
            known = all(amount <= most for amount, most in zip(amounts, self._budgets, strict=True))
            self._within[total] = known
        return known

    # --- all of them

    def run(self, *, states_max: int = 1 << 62, seconds_max: float = 1e9) -> Result:
        """Search until all states were visited, a violation was found, or a limit was reached."""
        begun = time.process_time()
        result = self.result
        start = []
        for place in self.places:
            live = place.process.start()
            start.append(place.configuration(place.intern(live), place.process.empty()))
        first = self._closed(self._pack(start))
        self._parents[first] = -1
        frontier = [first]
        fault: tuple[int, str, str] | None = self._look(first, self._unpack(first))
        while frontier and fault is None and len(self._parents) < states_max:
            result.depth += 1
            following: list[int] = []
            for count, state in enumerate(frontier, 1):
                fault = self._expand(state, following)
                if fault is not None or (not count & 1023 and time.process_time() - begun > seconds_max):
                    break
            else:
                frontier = following
                continue
            break
        result.complete = not frontier and fault is None
        result.states = len(self._parents)
        result.objects = tuple(len(place.saved) for place in self.places)
        result.reactions = sum(len(place.reactions) for place in self.places)
        result.seconds = time.process_time() - begun
        if fault is not None:
            self._tell(*fault)
        return result

    def _pack(self, state: list[int]) -> int:
        packed = 0
        for number in reversed(state):
            packed = packed << BITS | number
        return packed

    def _unpack(self, packed: int) -> list[int]:
        state = []
        for _ in self.places:
            state.append(packed & _MASK)
            packed >>= BITS
        return state

    def _expand(self, packed: int, following: list[int]) -> tuple[int, str, str] | None:
        """Append each new successor to `following`. Return (state, event, error) for a violation."""
        state = self._unpack(packed)
        parents = self._parents
        closes = self._closes
        transitions = 0
        rests = True
        for index, place in enumerate(self.places):
            moves = place.moves[state[index]]
            if moves is None:
                moves = self._moves(index, state[index])
            for shift, outs, price, is_inevitable, event, error in moves:
                if error:
                    return packed, f"{place.process.name}: {place.process.describe(event)}", error
                if price and not self._affordable(state, price):
                    continue
                key = packed + shift
                for addition in outs:
                    there = state[addition.target]
                    grown = addition.shifts.get(there)
                    key += self._grow(addition, there) if grown is None else grown
                transitions += 1
                if rests and is_inevitable:
                    rests = False
                if key in parents:
                    continue
                if closes:
                    key = self._closed(key)
                if key not in parents:
                    parents[key] = packed
                    following.append(key)
                    fault = self._look(key, self._unpack(key))
                    if fault is not None:
                        return fault
        self.result.transitions += transitions
        if rests and self._at_rest is not None:
            return self._look_at_rest(packed, state)
        return None

    def _facts(self, state: list[int]) -> tuple[int, ...]:
        return tuple([place.facts[number] for place, number in zip(self.places, state, strict=True)])

    def _look(self, packed: int, state: list[int]) -> tuple[int, str, str] | None:
        facts = self._facts(state)
        if facts not in self._checked:
            self._checked.add(facts)
            return self._ask(self._check, packed, facts)
        return None

    def _look_at_rest(self, packed: int, state: list[int]) -> tuple[int, str, str] | None:
        assert self._at_rest is not None
        self.result.at_rest += 1
        return self._ask(self._at_rest, packed, self._facts(state))

    def _ask(
        self, check: Callable[[tuple[Any, ...]], None], packed: int, facts: tuple[int, ...]
    ) -> tuple[int, str, str] | None:
        values = tuple([place.fact_values[fact] for place, fact in zip(self.places, facts, strict=True)])
        try:
            check(values)
        except AssertionError as error:
            return packed, "", f"{error}"
        return None

    # --- traces

    def _tell(self, packed: int, event: str, error: str) -> None:
        """Record the shortest trace to the violation, as text and as the numbers that `follow` takes."""
        path = [packed]
        while (before := self._parents[path[-1]]) >= 0:
            path.append(before)
        path.reverse()
        numbers = []
        for state, after in itertools.pairwise(path):
            options = self._neighbours(state)
            number = next(number for number, option in enumerate(options) if self._closed(option[0]) == after)
            numbers.append(number)
            self.result.trace.append(self._describe_with_sends(*options[number]))
        if event:
            self.result.trace.append(event)
        self.result.trace.append(f"FAULT {error}")
        self.result.fault = error
        self.result.replay = ".".join(map(str, numbers))

    def _neighbours(self, packed: int) -> list[tuple[int, int, Move]]:
        state = self._unpack(packed)
        found = []
        for index in range(len(self.places)):
            for move in self._moves(index, state[index]):
                if move.error:
                    continue
                if move.price and not self._affordable(state, move.price):
                    continue
                key = packed + move.shift
                for addition in move.outs:
                    key += self._grow(addition, state[addition.target])
                found.append((key, index, move))
        return found

    def _describe_with_sends(self, packed: int, index: int, move: Move) -> str:
        """Describe a move, and the messages that could then be sent without a change of state."""
        send_moves = [self._describe(index, move) for _, index, move in self._closing(packed)]
        return "\n    then ".join([self._describe(index, move), *send_moves])

    def _describe(self, index: int, move: Move) -> str:
        said = [
            f"\n        to {self.places[addition.target].process.name}: {message}"
            for addition in move.outs
            for message in addition.messages
        ]
        process = self.places[index].process
        return f"{process.name}: {process.describe(move.event)}{''.join(said)}"

    def follow(self, replay: str) -> Iterator[str]:
        """Replay `Result.replay` on live objects that are never copied, and yield a description of each step."""
        begun = [place.process.start() for place in self.places]
        start = [
            place.configuration(place.intern(live), place.process.empty())
            for place, live in zip(self.places, begun, strict=True)
        ]
        state = self._closed(self._pack(start))
        for number in filter(None, replay.split(".")):
            moved, index, move = self._neighbours(state)[int(number)]
            state = self._closed(moved)
            place = self.places[index]
            place.process.react(begun[index], move.event)
            copied = place.look(place.configurations[self._unpack(state)[index]][0])
            same = fingerprint(begun[index]) == fingerprint(copied)
            assert same, "a copied object behaves differently from the original"
            yield self._describe_with_sends(moved, index, move)
        facts = self._facts(self._unpack(state))
        fault = self._ask(self._check, state, facts)
        for index, move in [] if fault is not None else self._faulty(state):
            yield f"{self.places[index].process.name}: {self.places[index].process.describe(move.event)}"
            yield f"FAULT {move.error}"
            return
        rests = not any(move.is_inevitable for _, _, move in self._neighbours(state))
        if fault is None and rests and self._at_rest is not None:
            fault = self._ask(self._at_rest, state, facts)
        yield f"FAULT {fault[2]}" if fault is not None else "nothing wrong here"

    def _faulty(self, packed: int) -> Iterator[tuple[int, Move]]:
        for index, configuration in enumerate(self._unpack(packed)):
            for move in self._moves(index, configuration):
                if move.error:
                    yield index, move
