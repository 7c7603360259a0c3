# SPDX-License-Identifier: Apache-2.0
"""The model of a queue's ids and lanes, as docs/reference-queues.md states their rules.

An item is (priority, number of its put, body). Everything is found by searching, so there is no index to go wrong.
"""

from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from tests.faults.sim.checkers.models.queues import SimpleQueue


class Label(NamedTuple):
    """An empty id or lane means none, and a limit of 0 no limit."""

    id: bytes = b""
    lane: bytes = b""
    limit: int = 0


class Labels:
    """The labels of one queue's items, and the items that await their turn."""

    def __init__(self, queue: SimpleQueue) -> None:
        self._queue = queue
        self.known_ids: set[bytes] = set()
        self.is_used = False
        self.of: dict[int, Label] = {}
        """By the number of the put."""
        self.held: list[Any] = []
        self._running: set[int] = set()
        self._resting: set[int] = set()
        """The items that have come back, and wait for their retry or the end of a postponement."""
        self._freed: dict[int, Label] = {}
        """The labels that a plain get has freed. It may still be undone."""

    def _label(self, item: Any) -> Label:
        return self.of.get(item[1], Label())

    def _saw(self, what: str) -> None:
        self._queue.reference.seen.append(f"labels: {what}")

    def _waiting(self) -> list[Any]:
        return [*self._queue.items, *self._queue.tail, *self.held]

    def _keeps_places(self) -> bool:
        return self._queue.reference.machine_version >= 13

    # --- ids

    def running(self, item_id: bytes) -> int | None:
        """Return the number of the running item with that id."""
        return next((number for number in self._running if item_id and self.of[number].id == item_id), None)

    def pending(self, item_id: bytes) -> Any:
        """Return the waiting or delayed item with that id, or None."""
        items = [*self._waiting(), *[one.item for one in self._queue.delayed]]
        return next((item for item in items if item_id and self._label(item).id == item_id), None)

    def state(self, item_id: bytes) -> str | None:
        """Return the state of an id that has not failed."""
        if self.running(item_id):
            return "running"
        item = self.pending(item_id)
        return item and ("waiting" if item in self._waiting() else "delayed")

    def add(self, item: Any, label: Label) -> None:
        """Give a new item its label."""
        self.is_used = True
        self.known_ids.add(label.id)
        self.of[item[1]] = label
        self._queue.jobs.done.pop(label.id, None)

    def replace_in_place(self, label: Label, priority: Any, body: bytes) -> bool:
        """Let a new item take the place of the waiting or resting one with its id, unless it is for another lane."""
        former = self.pending(label.id)
        is_resting = former and former[1] in self._resting
        if is_resting and label.lane and self._label(former).lane == label.lane and self._keeps_places():
            self._saw("a resting item was replaced")
            self._queue.delayed = [one for one in self._queue.delayed if one.item is not former]
            self._resting.remove(former[1])
            self.held.append(former)
            self._hold_later_items(former)
        if former not in self._waiting() or self._label(former).lane != label.lane:
            return False
        self._saw("a waiting item was replaced")
        queue, item = self._queue, (priority, former[1], body)
        self.of[item[1]] = label
        queue.returns.pop(item[1], None)
        queue.jobs.errors.pop(item[1], None)
        place = next(items for items in (queue.items, queue.tail, self.held) if former in items)
        if place is queue.tail:  # the new item has never come back
            place.remove(former)
            queue.place(item)
        else:
            place[place.index(former)] = item
        if label.lane and item in queue.items and not self._may_start(item):
            self._hold_again(item)
        self._advance(label.lane)
        return True

    def remove(self, item_id: bytes) -> bool:
        """Remove the waiting or delayed item with that id. Return whether there was one."""
        if self.pending(item_id) is None:
            return False
        self.ended([self.take_out(item_id)])
        return True

    def take_out(self, item_id: bytes) -> Any:
        """Remove and return the waiting or delayed item with that id, which keeps its label."""
        queue, item = self._queue, self.pending(item_id)
        for items in queue.items, queue.tail, self.held:
            items[:] = [other for other in items if other is not item]
        queue.delayed = [one for one in queue.delayed if one.item is not item]
        return item

    def ended(self, items: list[Any]) -> None:
        """Free the ids and the places of items that have left for good."""
        for _, number, _ in items:
            if label := self.of.pop(number, None):
                self._running.discard(number)
                self._resting.discard(number)
                if (successor := self.pending(label.id)) in self.held and self._label(successor).lane:
                    self._hold_later_items(successor)
                self._advance(label.lane)
                if successor not in self.held:
                    continue
                self._saw("a replacement has waited for the running item")
                if lane := self._label(successor).lane:
                    self._advance(lane)
                else:
                    self._make_ready(successor)
        self._queue.jobs.wake()

    def clear(self) -> None:
        """Forget all items but the running ones."""
        self.held.clear()
        self._resting.clear()
        self.of = {number: label for number, label in self.of.items() if number in self._running}

    # --- lanes

    def has_lanes(self) -> bool:
        """Return whether any item has joined a lane."""
        numbers = [*self._running, *self._resting, *[item[1] for item in self._waiting()]] if self.of else []
        return any(self.of.get(number, Label()).lane for number in numbers)

    def arrive(self, item: Any) -> None:
        """Queue a labelled item that has been put, or whose put's delay is over."""
        label = self._label(item)
        self.held.append(item)
        if label.lane:
            self._advance(label.lane)
        elif self._may_start(item):
            self._make_ready(item)

    def _may_start(self, item: Any) -> bool:
        label = self._label(item)
        under_way = sum(self.of[number].lane == label.lane for number in self._running | self._resting)
        return not self.running(label.id) and not (label.lane and 0 < label.limit <= under_way)

    def _next_of(self, lane: bytes) -> Any:
        """Return the item of a lane that has to become ready now, or None."""
        if any(self._label(item).lane == lane for item in self._queue.items):
            return None
        held = [item for item in self.held if self._label(item).lane == lane]
        if self._keeps_places():
            held = [item for item in held if not self.running(self._label(item).id)]
        first = min(held, key=_number, default=None)
        return first if first and self._may_start(first) else None

    def _advance(self, lane: bytes) -> None:
        if lane and (item := self._next_of(lane)):
            self._make_ready(item)

    def _make_ready(self, item: Any) -> None:
        self.held.remove(item)
        self._queue.place(item)

    def _hold_again(self, item: Any) -> None:
        self._saw("a ready item has lost its turn")
        self._queue.items.remove(item)
        self.held.append(item)

    def _hold_later_items(self, item: Any) -> None:
        for later in [other for other in self._queue.items if other[1] > item[1]]:
            if self._label(later).lane == self._label(item).lane:
                self._hold_again(later)

    def check(self) -> None:
        """Check the model itself: no item is held without a reason, and a lane has at most one that is ready."""
        for label in self.of.values():
            if label.lane:
                assert not self._next_of(label.lane)
                assert sum(self._label(item).lane == label.lane for item in self._queue.items) <= 1
        assert all(self._label(item).lane or not self._may_start(item) for item in self.held)

    # --- deliveries and returns

    def delivered(self, item: Any, *, is_kept: bool) -> None:
        """Start an item. Unless the queue keeps it until it is done, its id is free at once."""
        if item[1] in self.of and is_kept:
            self._running.add(item[1])
            self._advance(self._label(item).lane)
        elif item[1] in self.of:
            self._freed[item[1]] = self.of.pop(item[1])

    def is_replaced(self, item: Any) -> bool:
        """Return whether a returning item has been replaced while it ran."""
        return item[1] in self._running and self.pending(self._label(item).id) is not None

    def drop_replaced(self, item: Any) -> None:
        """End a returning item that has been replaced. A replacement that has joined its lane gets its number."""
        label = self._label(item)
        new = self.pending(label.id)
        if label.lane and self._label(new).lane == label.lane and new in self.held and self._keeps_places():
            self._saw("a replacement has inherited a place")
            self.held[self.held.index(new)] = (new[0], item[1], new[2])
            self.of[item[1]], self.of[new[1]] = self.of[new[1]], label
            self._running.remove(item[1])
            self._queue.returns.pop(item[1], None)
            self._queue.jobs.errors.pop(item[1], None)
            item = new
        self.ended([item])

    def restore(self, item: Any) -> None:
        """Give the item of an undone get its id again, unless another item has that by now."""
        label = self._freed.pop(item[1], None)
        if label is not None and not self.state(label.id):
            self.of[item[1]] = label
            self._running.add(item[1])

    def rest(self, items: list[Any]) -> None:
        """Let the items that come back keep their places."""
        numbers = self._running.intersection(map(_number, items))
        self._running -= numbers
        self._resting |= numbers

    def resume(self, items: list[Any]) -> list[Any]:
        """End the rest of these items. Those of lanes go back to their places, and the others are returned."""
        self._resting -= set(map(_number, items))
        in_lanes = [item for item in items if self._label(item).lane]
        for item in in_lanes:
            self._saw("an item has come back to its lane")
            self.held.append(item)
            self._hold_later_items(item)
        for item in in_lanes:
            self._advance(self._label(item).lane)
        return [item for item in items if item not in in_lanes]

    def take_due(self, item: Any) -> bool:
        """Queue an item whose delay is over, and return True; or leave that to the rules for plain items."""
        if item[1] not in self.of:
            return False
        if item[1] in self._resting:
            return not self.resume([item])
        if self._label(item).lane:
            self._saw("a delayed item has joined its lane")
            self._queue.puts += 1  # it joins as if it were put now
            self.of[self._queue.puts] = self.of.pop(item[1])
            item = (item[0], self._queue.puts, item[2])
        self.arrive(item)
        return True


def _number(item: Any) -> int:
    return int(item[1])
