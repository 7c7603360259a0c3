# SPDX-License-Identifier: Apache-2.0
"""The problems of a replica that need an operator's attention, each with what to do about it.

It is derived from a replica's status. `dthreading status` prints it, the replica logs each problem when it begins and
ends, and its metrics count them by kind, for one alert each. Older replicas report less, and so have fewer.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from enum import StrEnum, auto
from typing import Any, Final, NamedTuple

from dthreading.wire.admin.deadlocks import format_deadlock
from dthreading.wire.group_ids import descends

__all__ = ["ENDS_SOON_S", "UNKNOWN_ID", "Problem", "ProblemKind", "partial_revocations", "problems_of"]

ENDS_SOON_S: Final = 14 * 86400
"""How long before it expires a certificate or a grant is warned about."""

LOG_BYTES: Final = 100_000_000
"""How much a replica's log may grow until the next snapshot, with a margin."""

SNAPSHOTS: Final = 3
"""The free space needed, in multiples of the newest snapshot: the log may grow by one, and the next may be two."""

UNKNOWN_ID: Final = "ID"
"""Stands for a member's id where no replica has reported it; `dthreading members list` shows it."""


class ProblemKind(StrEnum):
    """The kinds of problems, as metrics and alerts name them."""

    NO_GROUP = auto()
    NO_LEADER = auto()
    MEMBER_SILENT = auto()
    DATABASE_AWAY = auto()
    SNAPSHOTS_FAIL = auto()
    DISK_LOST = auto()
    TWO_GROUPS = auto()
    DIRECTORY_GONE = auto()
    DISK_FULL = auto()
    CERTIFICATE_ENDS = auto()
    CREDENTIALS_UNUSABLE = auto()
    OBJECTS_BROKEN = auto()
    DEADLOCK = auto()


class Problem(NamedTuple):
    """One problem."""

    kind: ProblemKind
    text: str
    """What it is, and what to do."""
    over: str
    """The message for when it is resolved."""
    about: tuple[int, str] = (0, "")
    """The id and address of the other member that it is about; or 0, and what tells it from others of its kind."""


def problems_of(status: dict[str, Any], now_s: float) -> Iterator[Problem]:
    """The problems of the replica with this status."""
    yield from _of_group(status) if status["cluster"] else _of_outsider(status)
    yield from _of_machine(status, now_s)
    if broken := status.get("broken"):
        what = "1 object is" if broken == 1 else f"{broken} objects are"
        text = f"{what} broken, by an error of ours: `dthreading locks` shows which and why. Please report it"
        yield Problem(ProblemKind.OBJECTS_BROKEN, text, "no object is broken any more")
    for deadlock in status.get("deadlocks", ()):
        head, *waits = map(str.strip, format_deadlock(deadlock))
        text = f"deadlock: {head}: {' '.join(waits)}. End one of these programs, or use `dthreading release --force`"
        first = deadlock["waits"][0]
        over = f"the deadlock of session {first['session']} at {first['name']!r} is over"
        yield Problem(ProblemKind.DEADLOCK, text, over, (0, f"{first['session']}/{first['thread']}"))


def partial_revocations(statuses: Iterable[dict[str, Any]]) -> Iterator[str]:
    """A sentence for each replica that accepts grants which another has revoked. No replica sees that by itself."""
    revoked = {status["address"]: set(status["revoked"]) for status in statuses if status.get("revoked") is not None}
    anywhere = set().union(*revoked.values())
    for address, ids in revoked.items():
        if missing := ", ".join(sorted(anywhere - ids)):
            yield f"{address} accepts grants that other replicas have revoked: {missing}. Add them to its secret file"


def _of_outsider(status: dict[str, Any]) -> Iterator[Problem]:
    """The problems of a replica that is in no group."""
    address = status["address"]
    over = f"{address} has its place in the group"
    if replica := status.get("disk_lost"):
        text = (
            f"{address} has lost its disk: the group has a member there, and this directory is new. It takes no part"
            f" until it is replaced: run `dthreading members replace {replica} {address}`"
        )
        yield Problem(ProblemKind.DISK_LOST, text, over)
    elif status["role"] == "forming":
        there = {status["replica"], *status["linked"]}
        missing = [other for replica, other in enumerate(status["servers"], 1) if replica not in there]
        why = "the others do not form one with it. If they are one already, start it with --join; else see its log"
        if missing:
            why = f"it has no link to {' and '.join(missing)}. Start all members, with the same --cluster and secret"
        yield Problem(ProblemKind.NO_GROUP, f"{address} is in no group yet: {why}", over)
    elif status.get("hindrance"):
        yield Problem(ProblemKind.NO_GROUP, f"{address} is in no group yet: {status['hindrance']}", over)


def _of_group(status: dict[str, Any]) -> Iterator[Problem]:
    address = status["address"]
    for replica, other in status.get("silent", ()):
        text = (
            f"{address} does not hear replica {replica} at {other}: start it, mend the way there, or replace it if it"
            " is lost (`dthreading members replace`)"
        )
        yield Problem(ProblemKind.MEMBER_SILENT, text, f"replica {replica} at {other} is back", (replica, other))
    if error := status.get("database_trouble"):
        text = f"{address} cannot use the database {status['database']}, and decides nothing meanwhile: {error}"
        yield Problem(ProblemKind.DATABASE_AWAY, text, f"{address} has its database again")
    elif status["leader"] is None and status["role"] != "newcomer":
        text = f"{address} hears no leader: {_why_leaderless(status)}"
        yield Problem(ProblemKind.NO_LEADER, text, f"{address} hears a leader again")
    if (error := status.get("database_snapshot_error")) and not status["database_trouble"]:
        text = (
            f"{address} has trouble with snapshots in the database {status['database']}. Check its password, its"
            f" rights, and the database's free space and connections: {error}"
        )
        yield Problem(ProblemKind.SNAPSHOTS_FAIL, text, f"the snapshots of {address} work again")
    group, replica = status.get("sought") or (status["cluster"], 0)
    if group != status["cluster"] and not descends(status["cluster"], group):
        text = (
            f"{address} is of the group {status['cluster']}, and the group {group} has its replica {replica} there. If"
            " that one has lost its disk, this one hands out locks of its own: stop it, and start it on an empty"
            f" directory with --join and --replace {replica}. Else remove that member from the group {group}"
        )
        yield Problem(ProblemKind.TWO_GROUPS, text, f"the group {group} looks for no member at {address} any more")


def _why_leaderless(status: dict[str, Any]) -> str:
    if "database" in status:
        return "after a failover of the database the last one is awaited for some seconds, since it knows most"
    there, members = status["in_reach"], len(status["servers"])
    count = f"{there} of the {members} members {'is' if there == 1 else 'are'} in reach"
    if there > members // 2:
        return f"{count}, and have not agreed on one. Look at their disks and their load, if it lasts"
    return f"the majority is lost. {count}, and nothing is decided until there are {members // 2 + 1}: start the others"


def _of_machine(status: dict[str, Any], now_s: float) -> Iterator[Problem]:
    """Problems with the replica's credentials and disk."""
    address = status["address"]
    if error := status.get("credentials_error"):
        text = f"{address} goes on with its former credentials, so no new secret or revocation is in force: {error}"
        yield Problem(ProblemKind.CREDENTIALS_UNUSABLE, text, f"the credentials of {address} are in force again")
    if (ends_s := status.get("certificate_ends")) is not None and ends_s < now_s + ENDS_SOON_S:
        when = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(ends_s))
        text = f"{address} has a certificate that ends on {when}: put a new one in its file"
        yield Problem(ProblemKind.CERTIFICATE_ENDS, text, f"{address} has a new certificate")
    over = f"the disk of {address} is in order again"
    if status.get("directory_gone"):
        text = (
            f"{address} runs without its data directory, {status['directory']}, which was removed, moved or replaced:"
            " it cannot be started again. Replace it (`dthreading members replace`) while the others run"
        )
        yield Problem(ProblemKind.DIRECTORY_GONE, text, over)
    elif (free := status.get("disk_free")) is not None and free < LOG_BYTES + SNAPSHOTS * status["snapshot_bytes"]:
        text = (
            f"{address} has {free // 1_000_000} MB left on its disk, and ends when that is full: make room where"
            f" {status['directory']} is"
        )
        yield Problem(ProblemKind.DISK_FULL, text, over)
