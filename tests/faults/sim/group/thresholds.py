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

from dthreading._client.containers import base, operations
from dthreading._client.queues import calls as put_batches
from replicas.classes import images, tables
from replicas.machine import alarms, class_commands, garbage, lifetimes
from replicas.objects import clock, large_collections, large_items, transactions, user_object
from replicas.objects.containers import container, entries, large_changes
from replicas.objects.queues import contents, failed_items, getters, putters, sorted_store, stores
from replicas.replica import audits, class_runner
from replicas.replica.clients import forwarding
from replicas.replica.leases import leader_tasks, reads
from replicas.replica.members import member_requests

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
    rows_of_values = [Threshold("PART_BYTES", rng.choice((1, 3)), (entries,))]  # no client sends parts
    return _some([*_neutral_groups(rng), rows_of_values], NEUTRAL_CHANCE, rng)


def draw_all(rng: random.Random, *, entries_max: int) -> list[Threshold]:
    """Draw the thresholds of a simulation without models, whose containers may be limited to `entries_max` entries."""
    rare_groups = [
        # This size holds a whole value, or the order of 50 entries.
        [Threshold("PAGE_BYTES_MAX", 450, (container,)), Threshold("VALUES_BYTES_MAX", 450, (container,))],
        # A large update then counts its new keys first.
        [Threshold("ENTRIES_MAX", entries_max, (large_changes, container))],
        [Threshold("ITEM_BYTES_MAX", 32, (base,))],  # a constructor then sends its initial content by itself
    ]
    usual_groups = [
        _work_of_time_entries(rng),
        [Threshold("AT_ONCE", rng.choice((1, 1, 3)), (large_changes,))],
        [Threshold("PAGE_ROWS_MAX", rng.choice((2, 5)), (container,))],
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
        Threshold("FORMER_CLASSES_MAX", 2, (class_commands,)),  # as many as one class serves
        Threshold("UPGRADES_AT_ONCE", rng.choice((1, 3, 200)), (member_requests,)),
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
        [Threshold("BLOCK", 4, (large_collections,))],
        [
            Threshold("BY_SERIAL", shift, (entries, large_collections)),
            Threshold("FREED_AT_ONCE", 2**shift, (garbage,)),  # a shard that a snapshot shares must not be emptied
        ],
        # Queues
        [
            Threshold("ROW_ENTRIES_MAX", rng.choice((1, 2, 3)), (stores, sorted_store)),
            Threshold("ROW_BYTES_MAX", rng.choice((4, 40)), (stores, sorted_store)),
        ],
        [
            Threshold("RUN_ENTRIES", 1, (stores,)),
            Threshold("BLOCK_ENTRIES_MAX", 1, (stores,)),  # below the length at which a block is packed
            Threshold("RUN_ENTRIES_MIN", 2, (stores,)),
            Threshold("PACKED_BYTES_MAX", rng.choice((3, 1024)), (stores,)),
            Threshold("BLOCK_MAX", 3, (sorted_store,)),
        ],
        [Threshold("OLDER_MAX", 1, (stores,))],
        [Threshold("_STALE_ALLOWED", 0, (clock,))],
        # Objects of users' classes
        [Threshold("TABLE_BYTES_MIN", 0, (images,)), Threshold("TABLE_ENTRIES_MIN", 2, (tables,))],
        [Threshold("ROW_BYTES", 16, (user_object,)), Threshold("ROW_ENTRIES", 1, (user_object,))],
        [Threshold("PART_BYTES", rng.choice((48, 128)), (class_runner,))],
        [Threshold("CARRIED_BYTES_MAX", 32, (class_runner,))],
        # Replicas
        [Threshold("PIECE", 4, (audits,))],
        [Threshold("FORWARD_BODIES_MAX", rng.choice((1, 2)), (forwarding,))],
        [Threshold("ENDED_AT_ONCE", 1, (leader_tasks,))],
        [Threshold("ANSWER_BYTES_AT_ONCE", 16, (reads,))],
    ]


def _parts(rng: random.Random) -> Group:
    """Draw from which size on items and values are sent in parts. The highest leaves only batches in parts."""
    item_bytes, part_bytes = rng.choice(((32, 32), (32, 32), (48, 32), (300, rng.choice((32, 256)))))
    return [
        Threshold("ITEM_BYTES_MAX", item_bytes, (operations, put_batches, container, entries, transactions)),
        Threshold("PART_BYTES", part_bytes, (operations, put_batches, container, entries, large_items)),
        Threshold("BATCH_BYTES_MAX", part_bytes, (put_batches, getters, putters)),
    ]


def _work_of_time_entries(rng: random.Random) -> Group:
    """Draw how much a `Time` entry does. Each object that it wakes gets at least the cost of its dearest item."""
    objects, divisor = rng.choice(((1, 1), (2, 1), (2, 2), (8, 8)))
    entry_weight, sorted_weight = rng.choice(((1, 1), (large_changes.ENTRY_WEIGHT, contents.SORTED_WEIGHT)))
    return [
        Threshold("WORK_AT_ONCE", objects * max(entry_weight, sorted_weight), (alarms, failed_items)),
        Threshold("_ALARMS_AT_ONCE", objects, (alarms,)),
        Threshold("_BRIEF_DIVISOR", divisor, (alarms,)),
        Threshold("ENTRY_WEIGHT", entry_weight, (large_changes,)),
        Threshold("SORTED_WEIGHT", sorted_weight, (contents,)),
    ]
