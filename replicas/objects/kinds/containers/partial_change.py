# SPDX-License-Identifier: Apache-2.0
"""A change of many entries of a container, and how far it has been applied."""

from dataclasses import dataclass

from dthreading.wire.kinds.containers import strings_at
from replicas.objects.usage import NO_SESSION

__all__ = ["PartialChange"]


@dataclass(slots=True)
class PartialChange:
    """What is left to do: first to remove `removals` entries from `index` on, and then to write the batch there.

    Snapshots store the fields in this order.
    """

    batch: bytes
    """Packed strings: the values for a sequence, or alternating keys and values for a mapping."""
    count: int
    """The number of strings in the batch."""
    index: int = 0
    removals: int = 0
    step: int = 1
    """The distance between the entries to remove, as in a slice."""
    discards: bool = False
    """Whether an empty value in a mapping's batch removes its key."""
    new_keys: int | None = None
    """While the batch is only being checked against ENTRIES_MAX, the keys that it would add so far; else None."""
    done: int = 0
    """How many strings `take` has returned."""
    done_bytes: int = 0
    """The total size of those strings."""
    writer: int = NO_SESSION
    """The session whose quota the entries count against. Not in snapshots."""

    @property
    def is_complete(self) -> bool:
        """Whether all removals are done, and all strings are taken."""
        return self.done == self.count and not self.removals

    @property
    def is_being_checked(self) -> bool:
        """Whether its new keys are still being counted, so that nothing of it is written yet."""
        return self.new_keys is not None

    def end_check(self) -> None:
        """Ends the counting of new keys, and returns to the start of the batch in order to write it."""
        self.new_keys = None
        self.done = 0
        self.done_bytes = 0

    def take(self, most: int) -> list[bytes]:
        """Returns up to `most` further strings of the batch, and advances past them."""
        strings = strings_at(self.batch, self.done, min(most, self.count - self.done), self.done_bytes)
        self.done += len(strings)
        self.done_bytes += sum(map(len, strings))
        return strings
