# SPDX-License-Identifier: Apache-2.0
"""Tiny values for the product's thresholds, so that small programs reach the code for large things.

A *neutral* threshold changes no answer, so every scenario can lower it, and the models still apply. The others decide
which calls a client makes, or in which entry a call is answered. The scenario `large` lowers most of those, and
`deploys` and `runs` the few that their models follow.

Values keep the relations that the real ones have, since work in parts may otherwise never end.
"""

import random
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from types import ModuleType
from typing import Final, NamedTuple
from unittest import mock

from dthreading._client.containers import base, steps
from dthreading._client.queues import batches as put_batches
from dthreading._client.queues import items
from replicas.classes import images, table_set
from replicas.machine import alarms, former_classes, garbage, lifetimes
from replicas.objects import timers
from replicas.objects.kinds import blocks, expiry, large_items, pickled_state, transactions
from replicas.objects.kinds.containers import batches, container, deferrals, entries, pages, snapshot_rows
from replicas.objects.kinds.queues import (
    failed_items,
    getters,
    indexed_store,
    putters,
    ready_items,
    sorted_store,
    stores,
)
from replicas.replica import executor, executor_entries
from replicas.replica.audits import schedule
from replicas.replica.clients import forwarding
from replicas.replica.leases import leader_tasks, reads
from replicas.replica.members import class_requests

__all__ = ["Threshold", "draw_all", "draw_for_classes", "draw_for_owners", "draw_neutral", "lowered"]

NEUTRAL_CHANCE: Final = 0.6
"""How likely each group of neutral thresholds is lowered. The others keep their real values, so that both kinds mix."""
OTHER_CHANCE: Final = 0.85
"""The same for the other thresholds, which are what their scenario is for."""
RARE_CHANCE: Final = 0.3
"""The same for those that make programs slower, or refuse some of their writes."""


class Threshold(NamedTuple):
    """A value for the constant of that name, and the modules that use the constant."""

    name: str
    value: int
    modules: tuple[ModuleType, ...]


Group = list[Threshold]
"""Thresholds that are lowered together or not at all."""


def draw_neutral(rng: random.Random) -> list[Threshold]:
    """Draw the thresholds of a simulation that has models."""
    rows_of_values = [Threshold("PART_BYTES", rng.choice((1, 3)), (entries, snapshot_rows))]  # no client sends parts
    return _some([*_neutral_groups(rng), rows_of_values], NEUTRAL_CHANCE, rng)


def draw_all(rng: random.Random, *, entries_max: int) -> list[Threshold]:
    """Draw the thresholds of a simulation without models, whose containers may be limited to `entries_max` entries."""
    rare_groups = [
        [Threshold("PAGE_BYTES_MAX", 450, (pages, container))],  # it holds a whole value, or the order of 50 entries
        [Threshold("ENTRIES_MAX", entries_max, (batches, container))],  # a large update then counts its new keys first
        [Threshold("ITEM_BYTES_MAX", 32, (base,))],  # a constructor then sends its initial content by itself
    ]
    usual_groups = [
        _work_of_time_entries(rng),
        [Threshold("AT_ONCE", rng.choice((1, 1, 3)), (batches,))],
        [Threshold("PAGE_ROWS_MAX", rng.choice((2, 5)), (pages,))],
    ]
    return [
        *_some(_neutral_groups(rng), NEUTRAL_CHANCE, rng),
        *_parts(rng),
        *_some(usual_groups, OTHER_CHANCE, rng),
        *_some(rare_groups, RARE_CHANCE, rng),
    ]


def draw_for_classes(rng: random.Random) -> list[Threshold]:
    """Draw how many former classes a group keeps, and how fast it makes room for another."""
    return [
        Threshold("FORMER_CLASSES_MAX", 2, (former_classes,)),  # as many as one class serves
        Threshold("UPGRADES_AT_ONCE", rng.choice((1, 3, 200)), (class_requests,)),
    ]


def draw_for_owners(rng: random.Random) -> list[Threshold]:
    """Draw how many owners a session collects, and how many one `Time` entry ends."""
    groups = [
        [Threshold("OWNERS_UNCHECKED_MAX", rng.choice((3, 5)), (lifetimes,))],  # one note joins up to three
        [Threshold("DROPPED_AT_ONCE", rng.choice((1, 2)), (lifetimes,))],
    ]
    return _some(groups, OTHER_CHANCE, rng)


@contextmanager
def lowered(thresholds: list[Threshold]) -> Iterator[None]:
    """Put these thresholds in force."""
    with ExitStack() as stack:
        for name, value, modules in thresholds:
            for module in modules:
                stack.enter_context(mock.patch.object(module, name, value))
        yield


def _some(groups: list[Group], chance: float, rng: random.Random) -> list[Threshold]:
    return [threshold for group in groups if rng.random() < chance for threshold in group]


def _neutral_groups(rng: random.Random) -> list[Group]:
    shift = rng.choice((1, 2))
    return [
        # Containers
        [Threshold("BLOCK", 4, (blocks,))],
        [
            Threshold("BY_SERIAL", shift, (entries, expiry)),
            Threshold("FREED_AT_ONCE", 2**shift, (garbage,)),  # a shard that a snapshot shares must not be emptied
        ],
        # Queues
        [
            Threshold("ROW_ENTRIES_MAX", rng.choice((1, 2, 3)), (stores, sorted_store)),
            Threshold("ROW_BYTES_MAX", rng.choice((4, 40)), (stores, sorted_store)),
        ],
        [
            Threshold("RUN_ENTRIES", 1, (stores,)),
            Threshold("BLOCK_ENTRIES_MAX", 1, (indexed_store,)),  # below the length at which a block is packed
            Threshold("RUN_ENTRIES_MIN", 2, (stores,)),
            Threshold("PACKED_BYTES_MAX", rng.choice((3, 1024)), (stores,)),
            Threshold("BLOCK_MAX", 3, (sorted_store,)),
        ],
        [Threshold("OLDER_MAX", 1, (stores,))],
        [Threshold("_STALE_ALLOWED", 0, (timers,))],
        # Objects of users' classes
        [Threshold("TABLE_BYTES_MIN", 0, (images,)), Threshold("TABLE_ENTRIES_MIN", 2, (table_set,))],
        [Threshold("ROW_BYTES", 16, (pickled_state,)), Threshold("ROW_ENTRIES", 1, (pickled_state,))],
        [Threshold("PART_BYTES", rng.choice((48, 128)), (executor_entries,))],
        [Threshold("CARRIED_BYTES_MAX", 32, (executor,))],
        # Replicas
        [Threshold("PIECE", 4, (schedule,))],
        [Threshold("FORWARD_BODIES_MAX", rng.choice((1, 2)), (forwarding,))],
        [Threshold("ENDED_AT_ONCE", 1, (leader_tasks,))],
        [Threshold("ANSWER_BYTES_AT_ONCE", 16, (reads,))],
    ]


def _parts(rng: random.Random) -> Group:
    """Draw from which size on items and values are sent in parts. The highest leaves only batches in parts."""
    item_bytes, part_bytes = rng.choice(((32, 32), (32, 32), (48, 32), (300, rng.choice((32, 256)))))
    return [
        Threshold("ITEM_BYTES_MAX", item_bytes, (steps, items, container, entries, pages, transactions)),
        Threshold("PART_BYTES", part_bytes, (steps, items, container, entries, snapshot_rows, large_items)),
        Threshold("BATCH_BYTES_MAX", part_bytes, (put_batches, getters, putters)),
    ]


def _work_of_time_entries(rng: random.Random) -> Group:
    """Draw how much a `Time` entry does. Each object that it wakes gets at least the cost of its dearest item."""
    objects, divisor = rng.choice(((1, 1), (2, 1), (2, 2), (8, 8)))
    entry_weight, sorted_weight = rng.choice(((1, 1), (batches.ENTRY_WEIGHT, ready_items.SORTED_WEIGHT)))
    return [
        Threshold("WORK_AT_ONCE", objects * max(entry_weight, sorted_weight), (alarms, failed_items)),
        Threshold("_ALARMS_AT_ONCE", objects, (alarms,)),
        Threshold("_BRIEF_DIVISOR", divisor, (alarms,)),
        Threshold("ENTRY_WEIGHT", entry_weight, (batches, deferrals)),
        Threshold("SORTED_WEIGHT", sorted_weight, (ready_items,)),
    ]
