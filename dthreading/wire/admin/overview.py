# SPDX-License-Identifier: Apache-2.0
"""The JSON document that the page and `dthreading top` show, and the answer to the query "page"."""

from typing import Final, NotRequired, TypedDict

from dthreading.wire.admin.answers import ObjectName, ShownAge, ShownParty, ShownRates, ShownSession
from dthreading.wire.admin.contents import ItemDetails
from dthreading.wire.admin.deadlocks import ShownDeadlock
from dthreading.wire.admin.status import ShownEvent

__all__ = ["BEING_ASKED", "OverviewDocument", "OverviewMember", "OverviewObject", "PageAddress"]

BEING_ASKED: Final = "being asked"
"""In place of the role of a member whose first answer may still come. `page.js` has this text too."""


class OverviewDocument(TypedDict):
    """What one viewer may see of the group."""

    at: float
    """When it was made, in seconds since 1970."""
    round_s: float
    """How long it takes until the next document is made."""
    group: str
    served_by: str
    """The replica that has made the document."""
    namespaces: tuple[str, ...]
    """Patterns of the namespaces that the viewer may see; empty: all."""
    totals: dict[str, int]
    """The group's counts of "sessions", "objects" and "waiting"; empty if `namespaces` restricts the viewer."""
    members: list[OverviewMember]
    deadlocks: list[ShownDeadlock]
    worries: list[str]
    """The text of each current `Problem`. The key is part of the released format."""
    stuck: list[OverviewObject]
    """The objects that `is_stuck`. Like `deadlocks` and `worries`, they do not depend on the viewer's search."""
    is_undecided: bool
    """Whether an object may have a problem that the replica cannot know of yet, as just after its restart."""
    objects: list[OverviewObject]
    """The objects that match the search: first those of exactly that name, and then those that need attention."""
    is_cut: bool
    """Whether there may be more objects than are listed."""
    endangered: list[ShownSession]
    """The sessions that have been silent for half their lease."""
    events: list[ShownEvent]
    events_since: float | None
    """When the replica started, if `events` therefore cover less than an hour."""
    has_restarted: bool
    """Whether the group is older than that start."""


class OverviewMember(TypedDict):
    """A member of the group."""

    replica: int
    address: str
    role: str
    behind: int | None
    """The chosen entries that it has yet to apply; None if unknown."""
    zone: str
    version: str


class OverviewObject(ObjectName):
    """A lock, queue or other object. The entries of a `chain` have no `chain`, and none of the optional flags."""

    waiting: int
    """The number of waiters, of which `waiters` lists only the first."""
    idle: int
    """How many of those are a queue's workers that wait for an item."""
    fault: str | None
    """The internal error that has broken the object, if any."""
    state: str
    """The object's state in words."""
    backlog: dict[str, int]
    """A queue's counts: "queued", and any of "unfinished", "failed" and "delayed". It is empty for other objects."""
    oldest: ShownAge
    """The age of a queue's oldest item; empty if there is none, or the age is unknown."""
    rates: NotRequired[ShownRates]
    """Only for a queue, if the replica knows them."""
    leaderless_s: NotRequired[float]
    or_longer: NotRequired[bool]
    """As in `ShownObject`."""
    is_kept: bool
    """Whether a process keeps the lock between its uses."""
    holders: list[ShownParty]
    used_by: NotRequired[list[ShownParty]]
    """As in `ShownObject`."""
    waiters: list[ShownParty]
    is_stuck: NotRequired[bool]
    """Whether it is shown in detail because its holders keep others waiting."""
    is_open: NotRequired[bool]
    """Whether it is shown in detail because the viewer has chosen it."""
    is_deadlocked: NotRequired[bool]
    chain: NotRequired[list[OverviewObject]]
    """If it is shown in detail: the objects that its holder waits for."""
    jobs: NotRequired[dict[str, list[ItemDetails]]]
    """If it is a queue that the viewer has chosen: its first "running" and "failed" jobs, without their items."""


class PageAddress(TypedDict, total=False):
    """How a browser gets to the page. It is empty if the replica serves none."""

    url: str
    key: str
    """The credential with which a browser reads the page."""
    ticket: str
    """A token that a browser can exchange for the key, once."""
    fingerprint: str
    """The fingerprint of the page's certificate if it is self-signed; else ""."""
    refused: str
    """Why no key is issued. If present, it is the only field."""
