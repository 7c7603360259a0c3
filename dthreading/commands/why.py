# SPDX-License-Identifier: Apache-2.0
"""`dthreading why`: who holds an object, since when, at which line of which program; who waits for it; and what its
holder waits for.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from dthreading.commands import trace
from dthreading.commands.failures import Refused
from dthreading.commands.lookup import add_name, described, find_one
from dthreading.commands.printing import harmless, print_json, say, who
from dthreading.commands.questions import ask_one, settings_of
from dthreading.config import Settings
from dthreading.wire.deadlocks import ShownDeadlock, in_words
from dthreading.wire.limits import PLACES_SHOWN
from dthreading.wire.listing import chain_of, holders_of

__all__ = ["add_parser"]

ABOUT: Final = "who holds an object, since when, at which line of which program, and who waits for it"

ASKED_MAX: Final = 10
"""The most threads whose stacks are fetched: the holders and the first in line."""


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Add the command to those of `dthreading`."""
    asking = commands.add_parser("why", parents=[common], help=ABOUT, description=ABOUT)
    add_name(asking)
    picture = "record who holds and who waits, and write it there, as Perfetto and Chrome's tracing open it"
    asking.add_argument("--trace", metavar="FILE", help=picture)
    lasts = f"with --trace: for so long, or until Ctrl-C (default {trace.RECORDED_S:g})"
    asking.add_argument("--for", dest="seconds", type=float, metavar="SECONDS", help=lasts)
    asking.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    settings = settings_of(arguments)
    if arguments.seconds is not None and (arguments.trace is None or not arguments.seconds >= 0):
        raise Refused("--for takes the seconds for which --trace FILE records")
    answer, known = find_one(settings, arguments)
    if arguments.trace is not None:
        trace.record(settings, answer, known, arguments)
        return 0
    _locate(settings, answer, known)
    everything = ask_one(settings, answer["asked"], "locks", "")
    chain = list(chain_of(known, [] if isinstance(everything, str) else everything))
    places = {(each["namespace"], each["name"]) for each in (known, *chain)}
    deadlocks = [
        deadlock
        for deadlock in answer.get("deadlocks", ())
        if any((wait["namespace"], wait["name"]) in places for wait in deadlock["waits"])
    ]
    if arguments.json:
        waits_for = [{key: each[key] for key in ("kind", "namespace", "name", "holders")} for each in chain]
        print_json({"asked": answer["asked"], "object": known, "holder_waits_for": waits_for, "deadlocks": deadlocks})
    else:
        for line in _told(known, chain, deadlocks):
            say(harmless(line))
    return 0


def _locate(settings: Settings, answer: dict[str, Any], known: dict[str, Any]) -> None:
    """Adds their stacks to holders and waiters, as `places`. Only the replica that a program is connected to can ask
    it, so each is tried.
    """
    known["holders"] = holders_of(known)
    parties = [party for party in (*known["holders"], *known["waiters"]) if party.get("thread")][:ASKED_MAX]
    servers = [answer["asked"], *(server for server in answer["servers"] if server != answer["address"])]

    def ask(party: dict[str, Any]) -> None:
        for server in servers:
            places = ask_one(settings, server, "where", party["session"], party["thread"])
            if isinstance(places, tuple | list):
                party["places"] = list(places[0]) if places else []
                return

    if parties:
        with ThreadPoolExecutor(len(parties)) as pool:
            list(pool.map(ask, parties))


def _told(known: dict[str, Any], chain: list[dict[str, Any]], deadlocks: list[ShownDeadlock]) -> Iterator[str]:
    if known["fault"]:
        yield f"{described(known)} is broken: {known['fault']}"
    elif running := known.get("running"):
        yield f"{described(known)} is busy: {running['method']} has been running for {running['for_s']:.0f} s"
    elif not known["holders"]:
        yield f"{described(known)} is held by nobody"
    if known.get("trouble"):
        yield f"  What it does by itself has failed: {known['trouble']}"
    for holder in known["holders"]:
        yield f"{described(known)} is {'kept' if known.get('kept') else 'held'} by {who(holder)}"
        yield from _standing(holder)
    for each in chain:
        yield f"  which waits for {described(each)}, held by {' and '.join(map(who, each['holders'])) or 'nobody'}"
    places = [(each["namespace"], each["name"]) for each in (known, *chain)]
    if not deadlocks and len(set(places)) < len(places):
        yield "  That is a circle: a deadlock, unless a timeout or another thread ends it"
    for deadlock in deadlocks:
        head, *waits = in_words(deadlock)
        yield f"  That is a deadlock: {head}"
        yield from (f"    {line}" for line in waits)
    for number, waiter in enumerate(known["waiters"], 1):
        yield f"{number}. {who(waiter)}"
        yield from _standing(waiter)
    if (more := known["waiting"] - len(known["waiters"])) > 0:
        yield f"... and {more} more wait"


def _standing(party: dict[str, Any]) -> Iterator[str]:
    if places := party.get("places"):
        yield f"  at {', called from '.join(places[:PLACES_SHOWN])}"
    elif places is not None:
        yield "  where it stands it does not say: it is stopped, hangs, or has an older dthreading"
    if "lease_left_s" in party:
        yield f"  nothing is heard of it: in {party['lease_left_s']:.0f} s its lease ends, and its holds go"
