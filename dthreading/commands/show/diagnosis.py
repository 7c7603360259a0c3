# SPDX-License-Identifier: Apache-2.0
"""Diagnoses a group from its replicas' statuses: one sentence for each problem, for `dthreading status`.

Each replica's own problems come from `wire/admin/problems.py`. This adds those that only show from outside: who
does not answer, and who does not belong with the others.
"""

from __future__ import annotations

import errno
import os
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any, Final

from dthreading.wire.admin.problems import UNKNOWN_ID, Problem, ProblemKind, partial_revocations, problems_of
from dthreading.wire.group_ids import descends

__all__ = ["ids_of", "is_stray", "problems", "upgrade_warning", "zone_warning"]

ADVICE: Final = {
    os.strerror(errno.ECONNREFUSED): ". Nothing listens there: start the replica, or correct the address",
    "timed out": ". Its process or its machine hangs, or a firewall drops what is sent there",
}
"""Advice for the system's error messages."""

OF_MEMBERS: Final = frozenset({ProblemKind.NO_GROUP, ProblemKind.NO_LEADER, ProblemKind.MEMBER_SILENT})
"""Problems that do not apply to a replica that is no member."""


def problems(answers: list[dict[str, Any]], configured: tuple[str, ...], now_s: float) -> Iterator[str]:
    """All problems. `configured`: the servers as the settings name them."""
    formed = [answer for answer in answers if answer.get("cluster")]
    group = max(formed, key=lambda answer: (answer["member"], len(answer["servers"])))["cluster"] if formed else ""
    unnamed = [
        answer["address"]
        for answer in answers
        if answer.get("member") and answer.get("asked", answer["address"]) not in configured
    ]
    leaders = {answer["cluster"]: answer["address"] for answer in answers if answer.get("role") == "leader"}
    yield from _of_unreachable(answers)
    yield from _of_cluster_lists(answers)
    yield from _of_replacements(answers)
    found = [(answer, list(_of_replica(answer, group, now_s))) for answer in answers if "error" not in answer]
    # A missing member is not reported again where the reason for its absence is.
    absent = {answer["address"] for answer in answers if answer.get("cluster") != group}
    texts = []
    for answer, own in found:
        for problem in own:
            _, other_address = problem.about
            if problem.kind is ProblemKind.NO_LEADER and (leader := leaders.get(answer["cluster"])):
                why = "it has just started, or is cut off, which its log says then"
                texts.append(f"{answer['address']} does not hear the leader, {leader}: {why}")
            elif other_address not in absent:
                texts.append(problem.text)
    yield from dict.fromkeys(texts)
    yield from partial_revocations(answer for answer in formed if answer["cluster"] == group)
    how = (
        "with the same --database"
        if any("database" in answer for answer in formed)
        else "on an empty directory with --join"
    )
    yield from (_of_stray(answer, group, unnamed, how) for answer in answers if is_stray(answer))


def zone_warning(answers: list[dict[str, Any]]) -> str:
    """A warning if the loss of one zone would take a majority of the members; else ""."""
    members = [answer for answer in answers if answer.get("member") and "database" not in answer]
    zones = Counter(zone for member in members if (zone := member.get("zone")))
    zone, count = zones.most_common(1)[0] if zones else ("", 0)
    if len(members) < 2 or 2 * count <= len(members):
        return ""
    return (
        f"{count} of the {len(members)} members are in the zone {zone!r}: when that is gone, nothing is decided."
        " `dthreading members replace` moves one of them"
    )


def upgrade_warning(answers: list[dict[str, Any]]) -> str:
    """What waits for a rolling upgrade to finish; "" if none is in progress. It is not among the problems, since the
    next member is upgraded only when there are none.
    """
    members = [answer for answer in answers if answer.get("member")]
    known = {member["address"]: member.get("machine_version", 1) for member in members if "error" not in member}
    newest = max(known.values(), default=0)
    older = [address for address, version in known.items() if version < newest]
    count = max((member.get("waiting_for_upgrade", 0) for member in members), default=0)
    if not older and not count:
        return ""
    what = "new features are refused"
    if count:
        what = f"{count} {'call' if count == 1 else 'calls'} of replicated classes {'waits' if count == 1 else 'wait'}"
    return f"an upgrade is in progress: {what} until it is finished. Upgrade {' and '.join(older) or 'all members'}"


def ids_of(answers: list[dict[str, Any]]) -> dict[str, int]:
    """The members' ids by address, from the member with the latest configuration."""
    members = [answer for answer in answers if answer.get("member") and "epoch" in answer]
    latest = max(members, key=lambda answer: answer["epoch"], default={})
    return dict(zip(latest.get("servers", ()), latest.get("ids", ()), strict=False))


def _of_replacements(answers: list[dict[str, Any]]) -> Iterator[str]:
    """Learners that answer at the address of the member whose place they are to take."""
    ids = ids_of(answers)
    for answer in answers:
        address = answer["address"]
        if answer.get("role") == "newcomer" and address in ids and ids[address] != answer["replica"]:
            yield (
                f"{address} is no member yet: it is catching up to take the place of replica {ids[address]}, and has no"
                " vote until then. Stop no other member meanwhile"
            )


def _of_unreachable(answers: list[dict[str, Any]]) -> Iterator[str]:
    """Replicas that did not answer, grouped by reason: several usually fail for the same one."""
    silent: dict[tuple[str, bool], list[str]] = {}
    for answer in answers:
        if "error" in answer and not is_stray(answer):
            why = re.sub(r"^\S+:\d+: ", "", answer["error"])  # as each is reached at another address
            silent.setdefault((why, answer.get("refused", False)), []).append(answer["address"])
    for (why, refused), servers in silent.items():
        *others, last = servers
        who = f"{', '.join(others)} and {last}" if others else last
        yield f"no access to {who}: {why}" if refused else f"{who} did not answer: {why}{ADVICE.get(why, '')}"


def _of_replica(answer: dict[str, Any], group: str, now_s: float) -> Iterator[Problem]:
    """A replica's own problems, completed with what only the others know of it."""
    if answer.get("member") and answer["role"] == "joining":
        answer = {**answer, "disk_lost": answer.get("disk_lost") or UNKNOWN_ID}
    elif answer.get("member") and answer["cluster"] not in {"", group}:
        answer = {**answer, "sought": answer.get("sought") or (group, UNKNOWN_ID)}
    elif answer["role"] == "joining" and not group:
        answer = {**answer, "hindrance": answer.get("hindrance") or "nobody else that was asked is in one"}
    for problem in problems_of(answer, now_s):
        if not (is_stray(answer) and problem.kind in OF_MEMBERS):
            yield problem


def is_stray(answer: dict[str, Any]) -> bool:
    """Whether a configured server is neither a member nor about to become one."""
    return answer.get("member") is False and answer.get("role") not in {"newcomer", "joining"}


def _of_stray(answer: dict[str, Any], group: str, unnamed: list[str], how: str) -> str:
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
    return f"{server} {why}. Take it out of the list of servers, or start it {how}"


def _of_cluster_lists(answers: list[dict[str, Any]]) -> Iterator[str]:
    """Reports forming replicas whose `--cluster` lists differ, and so will never meet."""
    lists: dict[tuple[str, ...], str] = {}
    for answer in answers:
        if answer.get("role") == "forming":
            lists.setdefault(tuple(answer["servers"]), answer["address"])
    if len(lists) > 1:
        each = "; ".join(f"{address} with {','.join(servers)}" for servers, address in lists.items())
        yield f"no group can be formed, since --cluster is not the same everywhere: {each}"
