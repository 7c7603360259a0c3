# SPDX-License-Identifier: Apache-2.0
"""Draws the arguments of any operation, by the names of its parameters and in view of the object's state.

A new operation is drawn without a change here, unless it has a new parameter. That needs a line in CONSTANTS, or a
method of `ArgumentDraw`.
"""

import inspect
from dataclasses import dataclass
from functools import cache
from random import Random
from typing import Any, Final

from dthreading.wire.classes.call_formats import DIGEST_BYTES
from dthreading.wire.codec import pack
from dthreading.wire.kinds import containers
from dthreading.wire.kinds.containers import WITHOUT_TTL, pack_strings, spelled
from dthreading.wire.kinds.queue_items import item_ref_of, joined
from dthreading.wire.versions import JOBS_SINCE
from replicas.machine.sessions import Session
from replicas.migration.versions import ASSIGNMENTS_SINCE, LABELS_SINCE
from replicas.objects.base import Operation, Replicated
from replicas.objects.containers.container import Container
from replicas.objects.locks import Ownable, ReadWriteLock
from replicas.objects.queues.simple_queue import SimpleQueue

KEYS: Final = (b"a", b"b", b"c", spelled(b"a", b"A"))
VALUES: Final = (b"m\x01", b"m\x02", b"m" + pack(0.5), b"text")
"""Three numbers that can be incremented, and a value that cannot."""
ORDERED_PRIORITIES: Final = (1, 2, 3, 2.5, -(10**30))
PRIORITIES: Final = (*ORDERED_PRIORITIES, "a", (1, "b"), (1, 2), (1, 2, "c"), (2, "b"), True, None)
BLOCK: Final = 11
"""The token of most `with task()` blocks."""
IDS: Final = (b"1", b"2", b"3")

_FLAGS: Final = ("has_action", "immediate", "in_block", "ok", "waits", "with_value", "with_values", "writes")
_SENDING_PARTS: Final = frozenset({"add_part", "stage"})

CONSTANTS: Final[dict[str, tuple[object, ...]]] = {
    **dict.fromkeys(_FLAGS, (True, False)),
    "amount": VALUES,
    "arguments": (b"",),
    "block": (BLOCK, BLOCK, BLOCK + 1, 0),
    "blocking": (True, True, True, True, False),
    "count": (1, 2, 0),
    "depth": (1, 1, 2, 0),
    "for_ms": (0, 500, 10**7),
    "held": (0, 1, 2),
    "if_owned": (0, 1, 2, 2),
    "is_done": (False, False, True),
    "item_id": IDS,
    "is_notified": (True, False),
    "known": (containers.pack_step_numbers([1, 2]),),
    "limit": (0, 1, 2, 3, -1),
    "lineage": ("a", "b", "b", "c a"),
    "method": ("add", "take", "resize", "lead"),
    "most": (1, 1, 2, 5, -1),
    "n": (1, 1, 1, 2, 3, 0, -1),
    "only_first": (False, False, False, True),
    "outcome": (b"m\x01", b"", "it was lost"),
    "passed": tuple(map(containers.pack_step_numbers, ([], [], [0], [1], [0, 1, 2]))),
    "prefix": (b"", b"a"),
    "reason": ("it raised",),
    "roles": (1, 3, 3, 4, 28, 28, 31, 31, 15, 33, 95, 128),
    "seen": (bytes(DIGEST_BYTES),),
    "start": (None, None, 0, 0, 1, 2, -1, -3, 9),
    "step": (2, -1, -2, 1, 0),
    "stop": (None, None, 0, 1, 2, -1, -3, 9),
    "thread": (1, 1, 2),
    "ttl_us": (0, 1000, 10**6, None),
    "use": (0, 0, 1, 1, 2),
    "version": (1, 2),
}
"""The values of the parameters that depend on nothing else."""


@dataclass
class Upload:
    """The large item or value that a handle is sending."""

    item_ref: bytes
    parts: int = 0


def draw_batch(random: Random, *, has_values: bool = True) -> bytes:
    """Keys and values for a container, in turn."""
    strings = []
    for _ in range(random.choice([0, 1, 2, 5, 7])):
        strings.append(random.choice([*KEYS, b"%d" % random.randrange(20)]))
        strings.append(random.choice([*VALUES, b""]) if has_values else b"")
    return pack_strings(strings)


def with_odd_value(random: Random, arguments: tuple[object, ...]) -> tuple[object, ...]:
    """Replaces one argument with a value of another type, often one that equals a usual value."""
    if not arguments:
        return (None,)
    position = random.randrange(len(arguments))
    odd = random.choice([0, 1, True, False, 1.0, None, "", b"", ()])
    return (*arguments[:position], odd, *arguments[position + 1 :])


@cache
def _parameters_of(function: Any) -> list[str]:
    return list(inspect.signature(function).parameters)[2:]  # after self and call


class ArgumentDraw:
    """The arguments of one call. The method `_draw_x` draws the parameter `x`, after those that precede it.

    Args:
        handle: stands for an object in `session`.
        uploads: that session's, by handle.
        large_chance: how likely an item or a value is the reference of the handle's upload.

    """

    def __init__(
        self, random: Random, session: Session, handle: int, uploads: dict[int, Upload], large_chance: float
    ) -> None:
        self._random = random
        self._pick = random.choice
        self._session = session
        self._handle = handle
        self._object: Any = session.handles[handle]
        self._uploads = uploads
        self._large_chance = large_chance
        self._size = random.choice([1, 1, 2, 3, 7])
        """The number of items in a batch, or of steps in a transaction."""
        self._operation = ""
        self._drawn: dict[str, Any] = {}

    def arguments_of(self, operation: Operation) -> tuple[object, ...]:
        """Draws them all. Sometimes the optional ones are left out, and rarely one has a wrong type."""
        self._operation = operation.name
        for name in _parameters_of(operation.function):
            self._drawn[name] = self._pick(CONSTANTS[name]) if name in CONSTANTS else getattr(self, f"_draw_{name}")()
        arguments = tuple(self._drawn.values())
        if self._chance(0.1):
            return arguments[: self._random.randint(operation.least, operation.most)]
        return with_odd_value(self._random, arguments) if self._chance(0.02) else arguments

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    # --- locks

    def _draw_fence(self) -> int | None:
        if isinstance(self._object, ReadWriteLock):
            return min(self._object.holds.get(self._session.id, (0,)))
        return self._pick([None, None, self._object.fence, 1]) if isinstance(self._object, Ownable) else None

    def _draw_parent(self) -> str:
        """Often the last word of a holder's label."""
        labels = [self._object.machine.label_of(session) for session in self._object.taken]
        return self._pick(["", "host:1", *labels, *labels]).rpartition(" ")[2]

    def _draw_token(self) -> int:
        return self._object.kept if self._operation == "give_back" else self._pick([7, 8, 0])

    def _draw_lock_handle(self) -> int:
        return lock_handle_of(self._session, self._object) or self._handle

    def _draw_taken_in(self) -> int:
        any_session = self._pick(list(self._object.machine.sessions))
        return self._pick([0, 0, 0, self._session.id, any_session, self._session.id - 1, -any_session])

    # --- queues

    def _draw_session(self) -> int:
        return self._pick([*self._object.contents.deliveries.takers, self._session.id, self._session.id - 1])

    def _draw_item(self) -> bytes:
        return self._large_value() or b"item %d" % self._random.randrange(100)

    def _draw_priority(self) -> object:
        if self._object.kind != "PriorityQueue":
            return None
        return self._pick(PRIORITIES if self._chance(0.4) else ORDERED_PRIORITIES)

    def _draw_label(self) -> tuple[object, ...]:
        return self._label_for(self._object, has_id=self._chance(0.05 if "sizes" in self._drawn else 0.7))

    def _label_for(self, queue: SimpleQueue, *, has_id: bool) -> tuple[object, ...]:
        has_lane = not has_id or self._chance(0.5 if queue.kind == "Queue" else 0.03)
        lane = self._pick([b"ann", b"ann", b"bob"]) if has_lane else b""
        return self._pick(IDS) if has_id else b"", lane, self._pick([1, 1, 1, 2, 0]), has_id and self._chance(0.5)

    def _draw_delay_us(self) -> int:
        """Only a labelled put takes 0, for no delay."""
        is_prompt = self._operation.endswith("_labelled") and self._chance(0.7)
        return 0 if is_prompt else self._pick([1, 500_000, 10**8])

    def _draw_items(self) -> tuple[bytes, ...]:
        return tuple(self._draw_item() for _ in range(self._size))

    def _draw_priorities(self) -> tuple[object, ...]:
        return tuple(self._draw_priority() for _ in range(self._size))

    def _draw_sizes(self) -> bytes:
        sizes, _ = joined([b"ab"] * self._size)
        return sizes

    def _draw_bodies(self) -> bytes:
        return b"ab" * self._size

    # --- large items and values

    def _large_value(self) -> bytes | None:
        """Sometimes the reference of the handle's upload, which is rarely used twice."""
        if self._handle not in self._uploads or not self._chance(self._large_chance):
            return None
        upload = self._uploads.pop(self._handle) if self._chance(0.8) else self._uploads[self._handle]
        return upload.item_ref

    def _draw_item_ref(self) -> bytes:
        if self._operation in _SENDING_PARTS:
            if self._handle not in self._uploads or self._chance(0.3):
                self._uploads[self._handle] = Upload(item_ref_of(self._random.randbytes(16)))
            return self._uploads[self._handle].item_ref
        known = self._object.contents.large_items if isinstance(self._object, SimpleQueue) else self._object.staged
        own = [item_ref for item_ref, large in known.items() if large.holder == self._session.id]
        return self._pick(own if own and self._chance(0.8) else [*known, item_ref_of(bytes(16))])

    def _draw_index(self) -> int:
        if self._operation not in _SENDING_PARTS:
            return self._pick([0, 1, -1])
        upload = self._uploads[self._handle]
        upload.parts += 1
        return upload.parts - 1

    def _draw_part(self) -> bytes:
        return self._pick([b"part", draw_batch(self._random)])

    # --- containers

    def _draw_key(self) -> bytes | None:
        may_be_whole = self._operation in {"changed", "end_turn"}
        return None if may_be_whole and self._chance(0.4) else self._pick(KEYS)

    def _draw_place(self) -> bytes | int:
        is_index = self._chance(0.9 if self._object.is_sequence else 0.1)
        return self._pick([0, 1, -1, 5]) if is_index else self._pick(KEYS)

    def _draw_value(self) -> bytes:
        return self._large_value() or self._pick(VALUES)

    def _draw_batch(self) -> bytes:
        return self._large_value() or draw_batch(self._random, has_values=self._operation != "discard")

    def _draw_after(self) -> int:
        return self._pick([0, self._object.entries.version])

    def _draw_expected(self) -> int | None:
        """Mostly the present version: of the entry if the call names one, and otherwise of the container."""
        place = self._drawn.get("place", self._drawn.get("key"))
        present = self._object.entries.version
        if place is not None:
            is_valid = isinstance(place, int) == self._object.is_sequence
            entry = self._object.entries.find(place) if is_valid else None
            present = entry.version if entry else 0
        if self._object.machine.limits.machine_version >= ASSIGNMENTS_SINCE:
            return self._pick([present, present, 0, None, WITHOUT_TTL])
        return self._pick([present, present, 0, None])

    # --- calls of several objects

    def _draw_handles(self) -> bytes:
        usable = {obj: handle for handle, obj in self._session.handles.items() if isinstance(obj, Replicated)}
        others = [handle for obj, handle in usable.items() if obj is not self._object]
        handles = [self._handle, *self._random.sample(others, min(len(others), self._pick([0, 1, 2, 2])))]
        self._random.shuffle(handles)
        return containers.pack_step_numbers(handles)

    def _draw_packed(self) -> bytes:
        objects = [self._session.handles[handle] for handle in containers.unpack_step_numbers(self._drawn["handles"])]
        indexes = self._random.choices(range(len(objects)), k=self._size)
        return pack([(index, *self._step_at(objects[index])) for index in indexes])

    def _step_at(self, obj: object) -> tuple[object, ...]:
        if isinstance(obj, SimpleQueue):
            put: tuple[object, ...]
            put = (containers.PUT, b"job", self._pick(PRIORITIES[:7]), self._pick([0, 0, 1000]))
            if obj.machine.limits.machine_version >= LABELS_SINCE and self._chance(0.4):
                put += (self._label_for(obj, has_id=self._chance(0.7)),)
            finish: tuple[object, ...] = (containers.FINISH, BLOCK)
            if obj.machine.limits.machine_version >= JOBS_SINCE and self._chance(0.5):
                finish += (self._pick(CONSTANTS["outcome"]),)
            return self._pick([put, put, put, finish])
        if isinstance(obj, Container) and obj.is_sequence:
            return (containers.APPEND, self._pick(VALUES))
        key, ttl_us = self._pick(KEYS), self._pick([None, None, 1000])
        write = (containers.SET, key, self._pick([*VALUES, None]), ttl_us)
        increment = (containers.INCREMENT, key, VALUES[0], ttl_us)
        return self._pick([write, write, increment, (containers.EXPECT, key, None)])


def lock_handle_of(session: Session, condition: Replicated) -> int | None:
    """A handle of the session whose object has the name of that Condition's lock."""
    _, lock_name, _ = condition.arguments
    return next((handle for handle, obj in session.handles.items() if getattr(obj, "name", "") == lock_name), None)
