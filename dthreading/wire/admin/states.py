# SPDX-License-Identifier: Apache-2.0
"""Describes the state of a listed object in words, for `dthreading locks`, `top` and the page."""

from collections.abc import Iterator

from dthreading._system.time_text import format_duration
from dthreading.wire.admin.answers import ShownAge, ShownObject, ShownRates
from dthreading.wire.admin.listing import backlog_of

__all__ = ["age_text", "counted", "leaderless_text", "period_of", "rates_text", "state_of"]


def counted(count: int, singular: str, plural: str = "") -> str:
    """The number with its noun, whose plural ends in "s" by default."""
    if count == 1:
        return f"{count} {singular}"
    return f"{count} {plural or singular + 's'}"


def age_text(age: ShownAge) -> str:
    """Returns "3 min", or "at least 3 min" if the age is only a lower bound."""
    duration = format_duration(age["for_s"])
    return f"at least {duration}" if age.get("or_longer") else duration


def leaderless_text(entry: ShownObject) -> str:
    """Returns for how long an election has had no leader, as `age_text` does."""
    return age_text({"for_s": entry["leaderless_s"], "or_longer": "or_longer" in entry})


def period_of(rates: ShownRates) -> str:
    """The time that the counts cover, to follow "in the last"."""
    return "minute" if rates["for_s"] >= 60 else f"{max(1, round(rates['for_s']))} s"


def rates_text(rates: ShownRates) -> str:
    """Such as "12 puts, 9 finishes and 1 failure in the last minute". `page.js` has the same words."""
    puts = counted(rates["puts"], "put")
    finishes = counted(rates["finishes"], "finish", "finishes")
    failures = counted(rates["failures"], "failure")
    return f"{puts}, {finishes} and {failures} in the last {period_of(rates)}"


def state_of(entry: ShownObject) -> str:
    """What there is to say of the object besides its holders and waiters; "" if nothing."""
    if "class" in entry:
        parts = list(_of_class(entry))
    elif backlog_of(entry):
        parts = list(_of_queue(entry))
    else:
        parts = list(_of_other(entry))
    if run := entry.get("run"):
        parts.append(f"run={run}")
    return ", ".join(parts)


def _of_class(entry: ShownObject) -> Iterator[str]:
    if "leaderless_s" in entry:
        yield f"no leader for {leaderless_text(entry)}" if entry["leaderless_s"] >= 1 else "no leader"
    elif entry["holders"]:  # only an election has any
        yield "has a leader"  # `page.js` looks for this text
    if "taken_until" in entry:
        yield f"taken by {entry['taken_by']}" if entry["taken_by"] else "taken"
    if running := entry.get("running"):
        yield f"{running['method']} has been running for {format_duration(running['for_s'])}"
    if trouble := entry.get("trouble"):
        yield f"an automatic method has failed: {trouble}"


def _of_queue(entry: ShownObject) -> Iterator[str]:
    for what, count in backlog_of(entry).items():
        if count or what == "queued":
            yield f"{count} {what}"
    if entry.get("maxsize", 0) > 0:
        yield f"maxsize {entry['maxsize']}"
    if results := entry.get("results"):
        yield f"{results} finished kept"
    if max_deliveries := entry.get("max_deliveries"):
        yield f"max_deliveries {max_deliveries}"
    if entry.get("shut_down"):
        yield "shut down"


def _of_other(entry: ShownObject) -> Iterator[str]:
    if entry.get("kept"):  # then only its process knows whether it is held
        yield "kept"
    elif "fence" in entry and not entry["holders"]:
        yield "free"
    elif "fence" in entry:
        yield f"held {entry['count']} times" if entry.get("count", 0) > 1 else "held"
        yield f"fence {entry['fence']}"
    elif entry.get("counter"):
        yield f"{counted(entry['value'], 'permit')} free"
    elif "initial" in entry:
        yield f"{entry['value']} of {counted(entry['initial'], 'permit')} free"
    elif "set" in entry:
        yield "set" if entry["set"] else "not set"
    elif entry.get("phase") == "broken":
        yield "broken"
    elif entry.get("phase") == "acting":
        yield "its action is running"
    elif "parties" in entry:
        yield f"{entry['arrived']} of {entry['parties']} arrived"
    elif "entries" in entry:
        yield counted(entry["entries"], "entry", "entries")
        yield counted(entry["bytes"], "byte")
