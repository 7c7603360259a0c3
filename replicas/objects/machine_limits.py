# SPDX-License-Identifier: Apache-2.0
"""The limits and the version that apply depends on. They come from the log, never from a replica's own file."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Any, Final

from dthreading.errors import ProtocolError
from dthreading.wire import limits
from dthreading.wire.codec import pack, unpack

__all__ = ["CLASSES_SINCE", "CLOCK_SINCE", "MACHINE_VERSION", "VERSION_IN_ERRORS_SINCE", "WORKERS_SINCE", "Limits"]

MACHINE_VERSION: Final = 5
"""The highest version that this code can apply. Behaviour that differs between versions checks
`Limits.machine_version`, which a configuration entry raises once every replica supports it.
"""

CLASSES_SINCE: Final = 2
"""The version that added users' classes."""

WORKERS_SINCE: Final = 3
"""From this version on their methods run once, in the leader's worker."""

VERSION_IN_ERRORS_SINCE: Final = 4
"""From this version on, a refusal with TypeError carries the group's version."""

SHARED_LINKS_SINCE: Final = 5
"""Every replica that knows this version accepts any message on a connection that it has dialed."""

CLOCK_SINCE: Final = 5
"""The version that added the group's clock."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The settings of a configuration entry, with the defaults for those that it omits."""

    machine_version: int = 1
    fence_floor: int = 0
    """Fences are greater than this: restoring a backup raises it far, so that no token repeats."""
    sessions_max: int = limits.SESSIONS_MAX
    lanes_per_session_max: int = limits.LANES_PER_SESSION_MAX
    attachments_per_session_max: int = limits.ATTACHMENTS_PER_SESSION_MAX
    session_ttl_ms_min: int = limits.SESSION_TTL_MS_MIN
    session_ttl_ms_max: int = limits.SESSION_TTL_MS_MAX
    item_bytes_max: int = limits.ITEM_BYTES_MAX
    name_bytes_max: int = limits.NAME_BYTES_MAX

    @classmethod
    def from_settings(cls, settings: bytes) -> Limits:
        """The limits in `Configuration.settings`: a msgpack map of names to numbers. Unknown names are newer ones."""
        try:
            given: Any = unpack(settings) if settings else {}
        except ProtocolError:
            given = {}
        if type(given) is not dict:
            given = {}
        known = [field.name for field in fields(cls)]
        return cls(**{name: given[name] for name in known if type(given.get(name)) is int and given[name] >= 0})

    def to_settings(self) -> bytes:
        """The inverse of `from_settings`."""
        return pack({field.name: getattr(self, field.name) for field in fields(self)})
