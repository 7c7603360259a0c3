# SPDX-License-Identifier: Apache-2.0
"""Finds out which of a few keys a large Set has at one moment, without reading it whole.

Each key takes a call, and other processes may write in between. New keys go to the end, so one more read of the last
entries shows all that were added meanwhile. The moment of that read is the one that counts.
"""

from collections.abc import Collection
from typing import Final

from dthreading._client.containers import steps
from dthreading._client.containers.steps import Steps
from dthreading.wire.kinds.containers import identity_of

__all__ = ["is_cheaper", "present"]

ENTRIES_PER_CALL: Final = 100
"""Reading about this many entries takes as long as one more call."""

ADDITIONS_MAX: Final = 256
"""How many keys other processes may add during the lookups. Reading that many entries costs as much as a few calls."""


def is_cheaper(key_count: int, size: int) -> bool:
    """Whether looking up that many keys costs less than reading a Set of that size."""
    return key_count * ENTRIES_PER_CALL + ADDITIONS_MAX < size


def present(identities: Collection[bytes]) -> Steps[set[bytes] | None]:
    """Returns the subset of `identities` that the Set contained at one moment.

    An identity is the form of an encoded key by which the group compares it (see `identity_of`).

    At that moment the Set also had more elements than `identities`, on which comparisons of sets rely. The result is
    None if concurrent writes leave either fact in doubt. The caller then has to read the whole Set.
    """
    before = yield from steps.snapshot(slice(0), with_values=False)  # no entries, only the version
    versions = yield from _versions(identities)
    count = len(identities) + ADDITIONS_MAX
    last = yield from steps.snapshot(slice(-count, None), with_values=False)
    if len(last.keys) < count:
        return None  # the Set has shrunk, and may have no other elements
    if last.version == before.version:
        return set(versions)  # nothing was written meanwhile
    if min(last.versions) > before.version:
        return None  # all of the last entries are new, so earlier ones may be new too
    if (yield from _versions(versions)) != versions:
        return None  # a key that was found has changed, and may have been missing when `last` was read
    added = set(map(identity_of, last.keys)).intersection(identities)
    return added.union(versions)


def _versions(identities: Collection[bytes]) -> Steps[dict[bytes, int]]:
    """Returns the version of each key that exists."""
    versions = {}
    for identity in identities:
        row = yield from steps.fetch(identity)
        if row is not None:
            versions[identity] = row.version
    return versions
