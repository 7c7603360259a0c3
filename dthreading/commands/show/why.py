# SPDX-License-Identifier: Apache-2.0
"""`dthreading why`: who holds an object, since when, at which line of which program; who waits for it; and what its
holder waits for.
"""

from __future__ import annotations

import argparse
import contextlib
import shlex
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from dthreading._client.settings.config import Settings
from dthreading.commands.failures import CommandRefused
from dthreading.commands.lookup import add_name, claimed, described, find_one, place_of
from dthreading.commands.printing import counted, duration_of, escaped, print_json, say, who
from dthreading.commands.queries import NoAnswer, ask_one, settings_of
from dthreading.commands.show import trace
from dthreading.wire.admin.deadlocks import ShownDeadlock, format_deadlock
from dthreading.wire.admin.listing import backlog_of, chain_of, command_of, holders_of, is_unserved, own_line
from dthreading.wire.limits import PLACES_SHOWN

__all__ = ["add_parser"]

ABOUT: Final = "show an object's holders and waiters, with their source lines"

ASKED_MAX: Final = 10
"""The most threads whose stacks are fetched: the holders and the first in line."""


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    asking = commands.add_parser("why", parents=[common], help=ABOUT, description=ABOUT)
    add_name(asking)
    picture = "record the holds and waits in this file, for Perfetto"
    asking.add_argument("--trace", metavar="FILE", help=picture)
    lasts = f"with --trace: how long to record (default {trace.RECORDED_S:g})"
    asking.add_argument("--for", dest="seconds", type=float, metavar="SECONDS", help=lasts)
    asking.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    settings = settings_of(arguments)
    if arguments.seconds is not None and (arguments.trace is None or not arguments.seconds >= 0):
        raise CommandRefused("--for takes the seconds for which --trace FILE records")
    answer, entry = find_one(settings, arguments)
    if arguments.trace is not None:
        trace.record(settings, answer, entry, arguments)
        return 0
    _add_stacks(settings, answer, entry)
    chain = []
    with contextlib.suppress(NoAnswer):
        chain = list(chain_of(entry, ask_one(settings, answer["asked"], "locks", "")))
    places = {(each["namespace"], each["name"]) for each in (entry, *chain)}
    deadlocks = [
        deadlock
        for deadlock in answer.get("deadlocks", ())
        if any((wait["namespace"], wait["name"]) in places for wait in deadlock["waits"])
    ]
    if arguments.json:
        waits_for = [{key: each[key] for key in ("kind", "namespace", "name", "holders")} for each in chain]
        print_json({"asked": answer["asked"], "object": entry, "holder_waits_for": waits_for, "deadlocks": deadlocks})
    else:
        for line in _lines(entry, chain, deadlocks):
            say(escaped(line))
    return 0


def _add_stacks(settings: Settings, answer: dict[str, Any], entry: dict[str, Any]) -> None:
    """Adds their stacks to holders and waiters, as `places`. Only the replica that a program is connected to can ask
    it, so each is tried.
    """
    entry["holders"] = holders_of(entry)
    parties = [*entry["holders"], *entry["waiters"]]
    for party in filter(command_of, parties):
        party["command"] = command_of(party)
    parties = [party for party in parties if party.get("thread") and "command" not in party][:ASKED_MAX]
    servers = [answer["asked"], *(server for server in answer["servers"] if server != answer["address"])]

    def ask(party: dict[str, Any]) -> None:
        for server in servers:
            with contextlib.suppress(NoAnswer):
                places = ask_one(settings, server, "where", party["session"], party["thread"])
                if isinstance(places, tuple | list):
                    party["places"] = list(places[0]) if places else []
                    return

    if parties:
        with ThreadPoolExecutor(len(parties)) as pool:
            list(pool.map(ask, parties))


def _lines(entry: dict[str, Any], chain: list[dict[str, Any]], deadlocks: list[ShownDeadlock]) -> Iterator[str]:
    backlog = backlog_of(entry)
    if entry["fault"]:
        yield f"{described(entry)} is broken: {entry['fault']}"
    elif running := entry.get("running"):
        yield f"{described(entry)} is busy: {running['method']} has been running for {running['for_s']:.0f} s"
    elif backlog:
        yield f"{described(entry)} has {', '.join(f'{count} {what}' for what, count in backlog.items())}"
    elif claimed(entry):
        yield f"{described(entry)} is {claimed(entry)}"
    elif "entries" in entry and not entry["holders"]:
        yield f"{described(entry)} has {counted(entry['entries'], 'entry', 'entries')}: see `dthreading show`"
    elif not entry["holders"]:
        yield f"{described(entry)} is held by nobody"
    if entry.get("shut_down") or entry.get("phase") == "broken":
        yield from _ended_lines(entry)
    yield from _backlog_lines(entry)
    if entry.get("trouble"):
        yield f"  What it does by itself has failed: {entry['trouble']}"
    for holder in entry["holders"]:
        if "block_items" in holder:
            yield f"A block has {counted(holder['block_items'], 'item')}: {who(holder)}"
        else:
            yield f"{described(entry)} is {'kept' if entry.get('kept') else 'held'} by {who(holder)}"
        yield from _stack_lines(holder)
    for each in chain:
        yield f"  which waits for {described(each)}, held by {' and '.join(map(who, each['holders'])) or 'nobody'}"
    places = [(each["namespace"], each["name"]) for each in (entry, *chain)]
    if not deadlocks and len(set(places)) < len(places):
        yield "  That is a circle: a deadlock, unless a timeout or another thread ends it"
    for deadlock in deadlocks:
        head, *waits = format_deadlock(deadlock)
        yield f"  That is a deadlock: {head}"
        yield from (f"    {line}" for line in waits)
    for number, waiter in enumerate(entry["waiters"], 1):
        yield f"{number}. {who(waiter)}"
        yield from _stack_lines(waiter)
    if (more := entry["waiting"] - len(entry["waiters"])) > 0:
        yield f"... and {more} more wait"


def _backlog_lines(entry: dict[str, Any]) -> Iterator[str]:
    if "oldest" in entry:
        unserved = ", and the queue has no consumers" if is_unserved(entry) else ""
        yield f"  The oldest item has been there {duration_of(entry['oldest'])}{unserved}"
    if entry.get("failed"):
        yield f"  `dthreading show {shlex.quote(entry['name'])}` says why items have failed"


def _ended_lines(entry: dict[str, Any]) -> Iterator[str]:
    """For a queue that was shut down, or a barrier that is broken."""
    is_named = entry["lifetime"] == "named"
    by = " by an earlier run" if is_named and not entry["attached"] else ""
    yield f"  It was {'shut down' if entry.get('shut_down') else 'broken'}{by}"
    if is_named:
        where = f" --namespace {shlex.quote(place_of(entry))}" if entry["namespace"] else ""
        command = f"dthreading delete {shlex.quote(entry['name'])}{where}"
        yield f"  It stays so for later runs: `{command}` clears it; with temporary=True each run starts afresh"


def _stack_lines(party: dict[str, Any]) -> Iterator[str]:
    if "command" in party:
        yield f"  it is `dthreading lock`, for the command {party['command']}"
    elif places := party.get("places"):
        shown = places[:PLACES_SHOWN]
        yield f"  at {', called from '.join(shown)}" + ("" if own_line(places) in shown else f", in {own_line(places)}")
    elif places is not None:
        yield "  where it stands it does not say: it is stopped or hangs"
    if "lease_left_s" in party:
        yield f"  nothing is heard of it: in {party['lease_left_s']:.0f} s its lease ends, and its holds go"
