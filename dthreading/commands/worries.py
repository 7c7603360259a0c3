# SPDX-License-Identifier: Apache-2.0
"""What of the replicas' answers somebody should look at: a sentence each. Without one the exit code is not 1."""

from __future__ import annotations

import errno
import os
import re
import time
from typing import TYPE_CHECKING, Any, Final

from dthreading.wire.groups import descends

if TYPE_CHECKING:
    from collections.abc import Iterator

__all__ = ["is_stray", "worries"]

ENDS_SOON_S: Final = 14 * 86400
"""So long before its end a certificate is spoken of."""

ROOM_BYTES: Final = 100_000_000
"""What a replica's log may take until its next snapshot has replaced it, with some to spare."""

SNAPSHOTS: Final = 2
"""So many times the newest snapshot has to fit beside it: the next one, which is larger perhaps."""

ADVICE: Final = {
    os.strerror(errno.ECONNREFUSED): ". Nothing listens there: start the replica, or correct the address",
    "timed out": ". Its process or its machine hangs, or a firewall drops what is sent there",
}
"""What to do about a word of the system's."""


def worries(answers: list[dict[str, Any]], configured: tuple[str, ...], now_s: float) -> Iterator[str]:
    """All there are. `configured`: the servers as the settings name them."""
    group = next((answer["cluster"] for answer in answers if answer.get("cluster")), "")
    unnamed = [
        answer["address"]
        for answer in answers
        if answer.get("member") and answer.get("asked", answer["address"]) not in configured
    ]
    leaders = {answer["cluster"]: answer["address"] for answer in answers if answer.get("role") == "leader"}
    yield from _of_silence(answers)
    yield from _of_lists(answers)
    for answer in answers:
        if is_stray(answer):
            yield _of_stray(answer, group, unnamed)
        elif "error" in answer:
            continue
        elif answer["role"] == "forming":
            yield _of_forming(answer)
        elif answer.get("leader") is None and (answer["role"] not in {"newcomer", "joining"} or not group):
            yield f"{answer['address']} {_why_leaderless(leaders.get(answer['cluster']))}"
        yield from _of_machine(answer, now_s)
    if broken := max((answer.get("broken", 0) for answer in answers), default=0):
        what = "1 object is" if broken == 1 else f"{broken} objects are"
        yield f"{what} broken, by an error of ours: `dthreading locks` shows which and why. Please report it"


def _of_silence(answers: list[dict[str, Any]]) -> Iterator[str]:
    """What keeps several from answering is mostly one thing, here, and is said once."""
    silent: dict[tuple[str, bool], list[str]] = {}
    for answer in answers:
        if "error" in answer and not is_stray(answer):
            why = re.sub(r"^\S+:\d+: ", "", answer["error"])  # as each is reached at another address
            silent.setdefault((why, answer.get("refused", False)), []).append(answer["address"])
    for (why, refused), servers in silent.items():
        *others, last = servers
        who = f"{', '.join(others)} and {last}" if others else last
        yield f"no access to {who}: {why}" if refused else f"{who} did not answer: {why}{ADVICE.get(why, '')}"


def _why_leaderless(leader: str | None) -> str:
    if leader is None:
        return "hears no leader: without a majority of the members nothing is decided"
    return f"does not hear the leader, {leader}: it has just started, or is cut off, which its log says then"


def is_stray(answer: dict[str, Any]) -> bool:
    """Whether it was configured and is no member, nor about to be one."""
    return answer.get("member") is False and answer.get("role") not in {"newcomer", "joining"}


def _of_stray(answer: dict[str, Any], group: str, unnamed: list[str]) -> str:
    server = answer.get("asked", answer["address"])
    others = answer.get("cluster", "")
    if descends(group, others) and not answer["leader"]:
        why = f"belongs to the group {others}, which was given up for {group}"
    elif others not in {"", group}:
        why = f"belongs to another group, {others}: programs that are given both refuse to work with either"
    elif "error" in answer:
        why = (
            f"is no member of the group {group}, and {'gives no access' if answer.get('refused') else 'did not answer'}"
        )
        why += f": {answer['error']}"
    else:
        why = f"is no member of the group {group}"
    if unnamed:
        verb = "is" if len(unnamed) == 1 else "are"
        return (
            f"{server} {why}. {' and '.join(unnamed)} {verb}: name {'that' if verb == 'is' else 'those'} in its place"
        )
    return f"{server} {why}. Take it out of the list of servers, or start it on an empty directory with --join"


def _of_lists(answers: list[dict[str, Any]]) -> Iterator[str]:
    """Replicas that run and will never meet."""
    lists: dict[tuple[str, ...], str] = {}
    for answer in answers:
        if answer.get("role") == "forming":
            lists.setdefault(tuple(answer["servers"]), answer["address"])
    if len(lists) > 1:
        each = "; ".join(f"{address} with {','.join(servers)}" for servers, address in lists.items())
        yield f"no group can be formed, since --cluster is not the same everywhere: {each}"


def _of_forming(answer: dict[str, Any]) -> str:
    there = {answer["replica"], *answer["linked"]}
    missing = [address for replica, address in enumerate(answer["servers"], 1) if replica not in there]
    why = f"it has no link to {' and '.join(missing)}" if missing else "its log says what it waits for"
    return f"{answer['address']} is in no group yet: {why}"


def _of_machine(answer: dict[str, Any], now_s: float) -> Iterator[str]:
    """What is wrong around a replica that is well itself."""
    address = answer["address"]
    if (ends_s := answer.get("certificate_ends")) is not None and ends_s < now_s + ENDS_SOON_S:
        when = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(ends_s))
        yield f"{address} has a certificate that ends on {when}"
    if answer.get("directory_gone"):
        yield (
            f"{address} runs without its data directory, {answer['directory']}, which was removed, moved or replaced:"
            " it cannot be started again. Replace it (`dthreading members replace`) while the others run"
        )
    elif (free := answer.get("disk_free")) is not None and free < ROOM_BYTES + SNAPSHOTS * answer["snapshot_bytes"]:
        yield f"{address} has {free // 1_000_000} MB left on its disk, and ends when that is full: make room"
