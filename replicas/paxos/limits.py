# SPDX-License-Identifier: Apache-2.0
"""Every limit of consensus, with its reason."""

from typing import Final

WINDOW_ENTRIES: Final = 8192
"""The most proposals of a leader that are not yet both chosen and on its own disk. It is several times what one
iteration of the loop brings, and it bounds the slots that a new leader has to propose again.
"""

WINDOW_BYTES: Final = 16 * 1024 * 1024
"""The most bytes in those proposals. A larger value is proposed alone, so that every value can be proposed."""

PAGE_ENTRIES: Final = 4096
"""Entries in one message, well below what the wire takes in one array."""

PAGE_BYTES: Final = 4 * 1024 * 1024
"""Bytes of values in one message, unless a single value is larger; a quarter of the largest frame."""

PAGES_IN_FLIGHT: Final = 16
"""The most Accepts with entries that a follower has not acknowledged. Further entries wait, and are then sent together.
"""

IN_FLIGHT_PAGE_BYTES: Final = 1024 * 1024
"""A page that follows an unacknowledged one counts once more for each so many bytes. That bounds what a follower with
a slow disk holds in memory, and what a leader holds for one that has stopped reading.
"""

SLOWER_DISK_FACTOR: Final = 3
"""How many times as long as its followers a leader may take to store an entry, in addition to `Timing.disk_ms`. Among
equal disks it may take twice as long, if the entry just misses a sync. The rest allows for jitter.
"""

CANDIDATE_SYNCS: Final = 3
"""How many syncs a voter allows its candidate once its own promise is durable. Another voter may need one more, and the
candidate two for the entries that it has to fetch, since a write can just miss a sync.
"""

TIMED_ENTRIES: Final = 8
"""How many measurements of its followers a leader remembers, so that one quick sync does not make a disk look good."""

ENTRY_OVERHEAD_BYTES: Final = 32
"""What an entry costs beside its value, so that a flood of empty values is bounded too."""
