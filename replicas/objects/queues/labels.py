# SPDX-License-Identifier: Apache-2.0
"""The ids and lanes of a queue's items.

An *id* makes an item unique in its queue, so that it can be found, replaced or cancelled. A *lane* is a group of items
that start in order, with a limit on how many of them run at once. An item with an id or a lane is *labelled*. A queue
that has never had such an item has no `Labels`.

A labelled item is an ordinary one, except that it may be *held*: stored here until its turn. A lane has at most one
ready item. When that is delivered, the lane's next item may join the back of the ready ones, and so lanes take turns.

An id has at most one item that is *pending* (waiting or delayed), and one that is running. It has both only after a put
with `replace`. The pending one then waits until the other has ended, and the running one does not come back.

An item's place in its lane is its serial. So a replacement inherits a place by taking over the serial. Say a lane has
"open" (1) and "close" (2), and "open" is replaced while it runs. The replacement gets 3, and stays behind "close" if
"open" succeeds. If "open" comes back instead, the replacement becomes 1, so that nothing is closed before it is opened.

No method here serves getters: the caller does that afterwards.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from itertools import chain
from operator import itemgetter
from typing import Any, Final, NamedTuple

from dthreading.wire.codec import pack_state, unpack_state
from dthreading.wire.versions import LANE_PLACES_SINCE
from replicas.objects.base import Refused
from replicas.objects.large_collections import BY_HASH, BY_SERIAL, Shards
from replicas.objects.large_items import IN_QUEUE
from replicas.objects.queues.entries import Entries, Priority, QueueEntry, Run, make_entry, skip_entries

PART_SERIALS_MAX: Final = 1024
"""A longer part of a lane's serials is split, so that no change moves more than these."""

_PASSED: Final = 1 << 62
"""Added to the serial of an item that the lane passes over, so that it sorts behind all others."""

_last: Final = itemgetter(-1)


class Lane:
    """The index of one lane. It is derived from the queue's `Labels`, and so is not part of a snapshot.

    The items of a lane start in the order of their serials. The lane *passes over* a replacement while the item that it
    replaces is still running.
    """

    __slots__ = ("_held", "busy", "ready")

    def __init__(self) -> None:
        self._held: list[list[int]] = []
        """The sorted serials of its held items, in parts of which none is empty."""
        self.ready = 0
        """The serial of the lane's ready item, or 0."""
        self.busy = 0
        """How many of the lane's items are running or resting."""

    @property
    def first_held(self) -> int:
        """The lowest serial among the held items that are not passed over, or 0."""
        return self._held[0][0] if self._held and self._held[0][0] < _PASSED else 0

    @property
    def is_empty(self) -> bool:
        """Whether no item belongs to the lane."""
        return not (self._held or self.ready or self.busy)

    def pass_over(self, serial: int) -> None:
        """Hides a held item from `first_held`, until `unhold` removes it."""
        self.unhold(serial)
        self.hold(serial + _PASSED)

    def hold(self, serial: int) -> None:
        """Adds the serial of a held item."""
        if not self._held:
            self._held.append([serial])
            return
        index = min(bisect_left(self._held, serial, key=_last), len(self._held) - 1)
        part = self._held[index]
        insort(part, serial)
        if len(part) > PART_SERIALS_MAX:
            half = len(part) // 2
            self._held[index : index + 1] = part[:half], part[half:]

    def unhold(self, serial: int) -> None:
        """Removes the serial of a held item."""
        index = bisect_left(self._held, serial, key=_last)
        part = self._held[index]
        position = bisect_left(part, serial)
        if part[position] != serial:
            self.unhold(serial + _PASSED)
            return
        del part[position]
        if not part:
            del self._held[index]


# The places in which a labelled item can be. Snapshots store these numbers.
DELAYED: Final = 0  # it was put with a delay, and joins its lane when it is due
HELD: Final = 1
READY: Final = 2
RUNNING: Final = 3
RESTING: Final = 4  # it has come back, and waits for its retry or the end of a postponement; its lane waits too
TAKEN: Final = 5  # a plain `get` has it, so its id is free; the label stays for as long as that get can be undone

_STATES: Final = ("delayed", "waiting", "waiting", "running", "delayed")
"""The answer of `Queue.item_state` for each place."""

LABEL_BYTES: Final = 400
"""The memory of a label and of its entries in the indexes, besides the bytes of its id and lane."""

NEEDS_TASK: Final = Refused(
    "value",
    "this queue has items in lanes, and get() cannot tell it when one is finished: write `with queue.task() as item:`,"
    " or make the queue with redeliver=True and call task_done()",
)


class Label(NamedTuple):
    """The id and lane of one item, and where the item is now. An empty `id` or `lane` means none."""

    id: bytes
    lane: bytes
    limit: int
    """The item starts only while fewer items of its lane are running or resting. 0 means no limit."""
    former: tuple[bytes, int] | tuple[()] = ()
    """In a queue of failed items, the lane and limit that the item gets back when it is retried."""
    priority: Priority = None
    place: int = DELAYED

    def pack(self) -> bytes:
        """Returns the label as bytes. The last byte is the place, since msgpack has one byte for so small an int."""
        return pack_state((*self,))

    @classmethod
    def unpack(cls, packed: bytes) -> Label:
        """The inverse of `pack`."""
        return tuple.__new__(cls, unpack_state(packed))

    @property
    def size(self) -> int:
        """The size of the id and the lane, which counts as stored for the session that put the item."""
        return len(self.id) + len(self.former[0] if self.former else self.lane)


class Labels:
    """The labels and the held items of one queue.

    Only `_labels` and `_held` are replicated. The other tables are indexes, and are never iterated over.

    Tables with an entry for each item hold only bytes and ints. The garbage collector would otherwise visit every shard
    that a snapshot has caused to be copied, for 60 ms with a million items.
    """

    def __init__(self, contents: Any) -> None:
        self._contents = contents  # the `QueueContents`, whose module imports this one
        self._labels: Shards[int, bytes] = Shards(BY_SERIAL)
        self._held: Shards[int, bytes] = Shards(BY_SERIAL)
        self._putters: Shards[int, int] = Shards(BY_SERIAL)
        """The sessions that have put the held items."""
        self._pending: Shards[bytes, int] = Shards(BY_HASH)
        self._running: Shards[bytes, int] = Shards(BY_HASH)
        self._lanes: Shards[bytes, Lane] = Shards(BY_HASH)

    # --- queries

    @property
    def is_empty(self) -> bool:
        """Whether no item has a label now."""
        return not self._labels.dicts

    @property
    def has_lanes(self) -> bool:
        """Whether any item has joined a lane, and has not left."""
        return bool(self._lanes.dicts)

    @property
    def _keeps_places(self) -> bool:
        """Whether a replacement inherits the place of an item that has come back, and is passed over until then."""
        return bool(self._contents.machine.limits.machine_version >= LANE_PLACES_SINCE)

    def has(self, serial: int) -> bool:
        """Returns whether the item with this serial has a label."""
        return self._labels.get(serial) is not None

    def get(self, serial: int) -> Label | None:
        """Returns the label of the item with this serial, or None."""
        packed = self._labels.get(serial)
        return None if packed is None else Label.unpack(packed)

    def _label(self, serial: int) -> Label:
        return Label.unpack(self._labels[serial])

    def pending(self, item_id: bytes) -> int | None:
        """Returns the serial of the waiting or delayed item with this id, or None."""
        return self._pending.get(item_id)

    def running(self, item_id: bytes) -> int | None:
        """Returns the serial of the running item with this id, or None."""
        return self._running.get(item_id)

    def state(self, item_id: bytes) -> str | None:
        """Returns "waiting", "delayed" or "running" for the item with this id, or None if there is none."""
        serial = self._running.get(item_id) or self._pending.get(item_id)
        return _STATES[self._labels[serial][-1]] if serial else None

    def pending_bytes(self, item_id: bytes) -> int:
        """Returns the size of the pending item with that id and of its label, or 0 if there is none."""
        serial = self._pending.get(item_id)
        if serial is None:
            return 0
        contents = self._contents
        label = self._label(serial)
        if label.place == HELD:
            item = self._held[serial]
        elif label.place == READY:
            item = contents.ready.find(label.priority, serial).item
        else:
            item = contents.delayed.item_of(serial) or contents.backoffs.item_of(serial)
        return label.size + sum(map(len, contents.parts_of(item)))

    def refuses(self, wanted: tuple[int, int] | None) -> bool:
        """Returns whether this get would take items of lanes without telling the queue when they are done."""
        is_block = wanted is not None and wanted[1]
        return not is_block and self.has_lanes and not self._contents.options.redeliver

    def held_from(self, start: int) -> Iterator[QueueEntry]:
        """Yields the held entries in the order of their serials, except the first `start`."""
        shards: list[Any] = [shard for _, shard in sorted(self._held.dicts.items())]
        serials: Iterator[Any] = skip_entries(start, shards, sorted)
        return (self._held_entry(serial, self._label(serial)) for serial in serials)

    def held_priorities(self) -> Iterator[Priority]:
        """Yields the priorities of the held items.

        It reads only their labels, since the trial of a snapshot may load an item's row without that of its label.
        """
        return (Label.unpack(packed).priority for _, packed in self._labels.items() if packed[-1] == HELD)

    def _held_entry(self, serial: int, label: Label) -> QueueEntry:
        return make_entry((label.priority, serial, self._held[serial], self._putters[serial]))

    # --- items come and go

    def add(self, label: Label, priority: Priority, item: bytes, putter: int, delay_us: int = 0) -> None:
        """Puts a new item. Its id must have no pending one."""
        contents = self._contents
        contents.count_puts(1)
        entry = make_entry((priority, contents.serial, item, putter))
        contents.add_bytes(putter, len(item), items=1, priority=priority)
        self._count(label, putter, 1)
        contents.set_holder(item, IN_QUEUE)
        self._labels.set(entry.serial, label._replace(priority=priority).pack())
        if label.id:
            self._pending.set(label.id, entry.serial)
            if contents.results is not None:
                contents.results.drop(label.id)
        if delay_us:
            contents.delay([entry], delay_us)
        else:
            self._arrive(entry, label)

    def swap(self, label: Label, priority: Priority, item: bytes, putter: int) -> bool:
        """Lets a new item take the place of a pending one with its id and lane. Returns False if none has a place."""
        contents = self._contents
        serial = self._pending.get(label.id)
        if serial is None or (old := self._label(serial)).lane != label.lane:
            return False
        if old.place == RESTING and old.lane and self._keeps_places:  # the new item needs no retry delay
            self._return_to_lane(contents.take_out_delayed(serial), old)
            old = self._label(serial)
        if old.place not in {HELD, READY}:
            return False
        entry = make_entry((priority, serial, item, putter))
        if old.place == HELD:
            former = self._held_entry(serial, old)
            self._store_held(entry)
        else:
            former = contents.ready.swap(old.priority, entry)
        self._labels.set(serial, old._replace(limit=label.limit, priority=priority).pack())
        self._count(old, former.putter, -1)
        self._count(old, putter, 1)  # the label stays, with a former lane that the new one lacks
        contents.uncount_bytes([former])
        contents.history.forget([former])
        contents.large_items.drop(former.item)
        contents.count_bytes([entry])
        contents.machine.queue_counts.puts[contents.owner.number] += 1
        contents.set_holder(item, IN_QUEUE)
        if label.lane:  # the new limit may be another
            if old.place == READY and 0 < label.limit <= self._lanes[label.lane].busy:
                self._unready(self._lanes[label.lane])
            self._advance(label.lane)
        return True

    def remove(self, item_id: bytes) -> bool:
        """Removes the pending item of that id, if there is one. The caller has to end its task."""
        entry = self.take_out(item_id)
        if entry is not None:
            self._contents.forget([entry])
        return entry is not None

    def take_out(self, item_id: bytes) -> QueueEntry | None:
        """As `remove`, but returns the entry, which the caller has to forget."""
        contents = self._contents
        serial = self._pending.get(item_id)
        if serial is None:
            return None
        label = self._label(serial)
        if label.place == HELD:
            entry = self._unhold(serial, label)
        elif label.place == READY:
            entry = contents.ready.take_out(label.priority, serial)
        else:
            entry = contents.take_out_delayed(serial)
        contents.uncount_bytes([entry])
        return entry

    def forget(self, entries: Entries) -> None:
        """Drops the labels of items that have left for good, and lets the items behind them go on."""
        for entry, label in self._labelled(entries):
            self._labels.pop(entry.serial)
            self._count(label, entry.putter, -1)
            if label.place == TAKEN:
                continue
            if label.id:
                (self._running if label.place == RUNNING else self._pending).pop(label.id)
                self._stop_passing_over(label.id)
            if label.lane and label.place != DELAYED:
                lane = self._lanes[label.lane]
                if label.place == READY:
                    lane.ready = 0
                lane.busy -= label.place in {RUNNING, RESTING}
                self._advance(label.lane)
            if label.id:
                self._start_replacement(label.id)
                self._contents.result_waiters.answer_if_ended(label.id)

    def _labelled(self, entries: Entries) -> Iterator[tuple[QueueEntry, Label]]:
        """Yields each entry that has a label, with that label. A batch of plain items is not unpacked."""
        if self.is_empty or (isinstance(entries, Run) and not any(self._labels.get_many(entries.serials))):
            return
        for entry in entries:
            if (label := self.get(entry.serial)) is not None:
                yield entry, label

    def _stop_passing_over(self, item_id: bytes) -> None:
        """Lets the replacement of an item that has stopped running count again in the order of its lane."""
        serial = self._pending.get(item_id)
        if serial is not None and self._keeps_places and (label := self._label(serial)).place == HELD and label.lane:
            self._hold_in_order(self._unhold(serial, label), label)

    def _count(self, label: Label, putter: int, change: int) -> None:
        self._contents.add_bytes(putter, change * label.size)
        self._contents.owner.add_footprint(change * (LABEL_BYTES + label.size))  # the indexes have a copy

    def _start_replacement(self, item_id: bytes) -> None:
        """Lets the item go on that has waited for the running one with its id, if there is one."""
        serial = self._pending.get(item_id)
        if serial is None or (label := self._label(serial)).place != HELD:
            return
        if label.lane:
            self._advance(label.lane)
        else:
            self._make_ready(self._unhold(serial, label))

    # --- deliveries and returns

    def delivered(self, entries: Entries, *, is_retained: bool) -> None:
        """Records that the items have gone to a getter. Items of lanes are always retained until their tasks end."""
        for entry, label in self._labelled(entries):
            self._move(entry.serial, RUNNING if is_retained else TAKEN)
            if label.id:
                self._pending.pop(label.id)
                if is_retained:
                    self._running.set(label.id, entry.serial)
                else:
                    self._contents.result_waiters.answer_if_ended(label.id)
            if label.lane:
                lane = self._lanes[label.lane]
                lane.ready = 0
                lane.busy += 1
                self._advance(label.lane)

    def without_replaced(self, entries: list[QueueEntry]) -> list[QueueEntry]:
        """Ends the tasks of the returning items that newer ones have replaced, and returns the others.

        The item of an undone plain `get` has its id again. If another item has that by now, it returns without one.
        """
        others = []
        for entry in entries:
            label = self.get(entry.serial)
            if label is not None and label.place == RUNNING and self._pending.get(label.id):
                self._contents.forget([self._yield_place(entry, label)])
                self._contents.finish_tasks(1)
                continue
            others.append(entry)
            if label is not None and label.place == TAKEN and self.state(label.id):
                self.forget([entry])
            elif label is not None and label.place == TAKEN:
                self._move(entry.serial, RUNNING)
                if label.id:
                    self._running.set(label.id, entry.serial)
        return others

    def _yield_place(self, entry: QueueEntry, label: Label) -> QueueEntry:
        """Gives the serial of a returning item to its replacement, if that has joined the same lane.

        The two exchange their serials. Returns the returning entry, which the caller has to forget.
        """
        serial = self._pending[label.id]
        new = self._label(serial)
        if not (label.lane and new.lane == label.lane and new.place == HELD and self._keeps_places):
            return entry
        replacement = self._unhold(serial, new)
        self._contents.history.forget([entry])  # the replacement has had no delivery
        self._labels.set(serial, label.pack())
        self._labels.set(entry.serial, new.pack())
        self._pending.set(label.id, entry.serial)
        self._hold(replacement._replace(serial=entry.serial), new)
        return entry._replace(serial=serial)

    def rest(self, entries: list[QueueEntry]) -> None:
        """Notes that the items have come back. Their lanes wait for `resume`."""
        for entry in entries:
            if (label := self.get(entry.serial)) is not None:
                self._move(entry.serial, RESTING)
                if label.id:
                    self._running.pop(label.id)
                    self._pending.set(label.id, entry.serial)

    def resume(self, entries: list[QueueEntry]) -> list[QueueEntry]:
        """Returns resting items to their lanes. Returns the items without a lane, which the caller must make ready."""
        others = []
        names: dict[bytes, None] = {}
        for entry in entries:
            label = self.get(entry.serial)
            if label is None or not label.lane:
                others.append(entry)
                if label is not None:
                    self._move(entry.serial, READY)
                continue
            names[label.lane] = None
            self._return_to_lane(entry, label)
        for name in names:
            self._advance(name)
        return others

    def _return_to_lane(self, entry: QueueEntry, label: Label) -> None:
        self._lanes[label.lane].busy -= 1
        self._contents.set_holder(entry.item, IN_QUEUE)
        self._hold_in_order(entry, label)

    def _hold_in_order(self, entry: QueueEntry, label: Label) -> None:
        """Holds an item of a lane. If a later item of that lane is ready, it is held again too."""
        self._hold(entry, label)
        lane = self._lanes[label.lane]
        if lane.ready > entry.serial:
            self._unready(lane)

    def take_due(self, entries: Entries) -> bool:
        """Places a delayed item that is due. Returns False if the caller has to place it, as it does a plain item."""
        entry = next(iter(entries))
        label = self.get(entry.serial)
        if label is None:
            return False
        if label.place == RESTING:
            return not self.resume([entry])
        self._arrive(self._renumber(entry, label) if label.lane else entry, label)
        return True

    def _renumber(self, entry: QueueEntry, label: Label) -> QueueEntry:
        """Gives a delayed item a new serial, so that it joins the back of its lane."""
        self._contents.serial += 1
        serial = self._contents.serial
        self._labels.pop(entry.serial)
        self._labels.set(serial, label.pack())
        if label.id:
            self._pending.set(label.id, serial)
        return entry._replace(serial=serial)

    # --- turns

    def _arrive(self, entry: QueueEntry, label: Label) -> None:
        """Makes a new item ready, or holds it if it has a lane or if an item with its id is running."""
        if label.lane:
            self._hold(entry, label)
            self._advance(label.lane)
        elif self._running.get(label.id):
            self._hold(entry, label)
        else:
            self._make_ready(entry)

    def _advance(self, name: bytes) -> None:
        """Makes the lane's first item ready if it may start. Drops an empty lane.

        An item that waits for the running one with its id is passed over. The lane remembers that only to save
        repeating the search, so a replica that has loaded a snapshot comes to the same result.
        """
        lane = self._lanes[name]
        while not lane.ready and (serial := lane.first_held):
            label = self._label(serial)
            waits_for_id = self._running.get(label.id)
            if waits_for_id and self._keeps_places:
                lane.pass_over(serial)
            elif waits_for_id or 0 < label.limit <= lane.busy:
                return
            else:
                lane.ready = serial
                self._make_ready(self._unhold(serial, label))
        if lane.is_empty:
            self._lanes.pop(name)

    def _hold(self, entry: QueueEntry, label: Label) -> None:
        self._move(entry.serial, HELD)
        self._store_held(entry)
        self._contents.held += 1
        if label.lane:
            self._lane(label.lane).hold(entry.serial)

    def _store_held(self, entry: QueueEntry) -> None:
        self._held.set(entry.serial, entry.item)
        self._putters.set(entry.serial, entry.putter)

    def _unhold(self, serial: int, label: Label) -> QueueEntry:
        self._contents.held -= 1
        if label.lane:
            self._lanes[label.lane].unhold(serial)
        entry = self._held_entry(serial, label)
        self._held.pop(serial)
        self._putters.pop(serial)
        return entry

    def _make_ready(self, entry: QueueEntry) -> None:
        self._move(entry.serial, READY)
        self._contents.ready.add_due([entry])

    def _unready(self, lane: Lane) -> None:
        """Holds the lane's ready item again."""
        label = self._label(lane.ready)
        self._hold(self._contents.ready.take_out(label.priority, lane.ready), label)
        lane.ready = 0

    def _move(self, serial: int, place: int) -> None:
        """Sets the place in an item's label, which is its last byte."""
        self._labels.set(serial, self._labels[serial][:-1] + place.to_bytes())

    def _lane(self, name: bytes) -> Lane:
        lane = self._lanes.get(name)
        if lane is None:
            lane = Lane()
            self._lanes.set(name, lane)
        return lane

    # --- snapshots, and `clear`

    def dump_labels(self) -> Iterable[object]:
        """A row for each label as it is now, in the order of the serials."""
        return ((serial, *unpack_state(packed)) for serial, packed in self._labels.copy().items())

    def dump_held(self) -> Iterable[object]:
        """A row for each held item as it is now: its serial and its bytes."""
        return self._held.copy().items()

    def load_label(self, serial: int, label: Label, putter: int) -> None:
        """Restores a label, and its part of the indexes."""
        self._labels.set(serial, label.pack())
        self._count(label, putter, 1)
        if label.id and label.place != TAKEN:
            (self._running if label.place == RUNNING else self._pending).set(label.id, serial)
        if label.lane and label.place != DELAYED:
            lane = self._lane(label.lane)
            if label.place == HELD:
                lane.hold(serial)
            elif label.place == READY:
                lane.ready = serial
            else:
                lane.busy += 1

    def load_held(self, serial: int, item: bytes) -> None:
        """Restores a held item."""
        self._store_held(QueueEntry(None, serial, item))
        self._contents.held += 1

    def garbage(self) -> Iterable[dict[Any, Any]]:
        """Returns the dicts of the tables, for `Services.discard`."""
        tables: list[Shards[Any, Any]] = [self._labels, self._held, self._putters, self._pending, self._lanes]
        return chain.from_iterable(table.dicts.values() for table in tables)
