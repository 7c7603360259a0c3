# SPDX-License-Identifier: Apache-2.0
"""Adds to the overview where holders and waiters (*parties*) are in their programs.

A stack has to be fetched from the program itself, so only the most important ones are. `sections.py` defines
*stuck*, *open* and *chain*.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from dthreading.wire.admin.answers import ShownParty
from dthreading.wire.admin.deadlocks import own_line
from dthreading.wire.admin.listing import command_of
from dthreading.wire.admin.overview import OverviewObject
from dthreading.wire.limits import PLACE_CHARACTERS_MAX
from replicas.daemon.page.round_cache import RoundCache
from replicas.daemon.sockets.admin_client import MemberClient

__all__ = ["StackFetcher"]

LOCATED_MAX: Final = 16
"""The most threads whose stacks are fetched for one document."""

PLACES_MAX: Final = 8
"""The most stack frames that are kept of a thread; our clients send no more."""

OPEN_WAITERS_MAX: Final = 8
"""The most waiters of the open object whose stacks are fetched."""


class _ThreadKey(NamedTuple):
    """A thread of the program that has this session."""

    session: int
    thread: int

    @classmethod
    def of(cls, party: ShownParty) -> _ThreadKey:
        return cls(party["session"], party["thread"])


class StackFetcher:
    """Fetches threads' stacks through the members, each at most once in a round of the cache."""

    def __init__(self, members: MemberClient, cache: RoundCache) -> None:
        self._members = members
        self._cache = cache

    async def add_stacks(
        self, objects: list[OverviewObject], servers: list[str], reaches: Callable[[int], bool]
    ) -> None:
        """Adds to holders and waiters their stack, as `places`, and the program's innermost frame, as `line`.

        `reaches` says whether the viewer may see the stacks of a session.
        """
        parties = [party for party in _parties_to_locate(objects) if reaches(party["session"])]
        threads = list(dict.fromkeys(map(_ThreadKey.of, parties)))[:LOCATED_MAX]
        tasks = {thread: self._cache.once(thread, partial(self._fetch_stack, servers, thread)) for thread in threads}
        stacks = await self._cache.latest_results(tasks)
        for party in parties:
            places = stacks.get(_ThreadKey.of(party))
            if places is not None:
                party["places"] = places
                party["line"] = own_line(places)

    async def _fetch_stack(self, servers: list[str], key: _ThreadKey) -> list[str] | None:
        """Fetches a thread's stack from the server that its program is connected to; None if there is none."""
        for server in servers:
            match await self._members.ask(server, "where", key.session, key.thread):
                case [places, *_]:
                    return [place[-PLACE_CHARACTERS_MAX:] for place in places[:PLACES_MAX]]
                case []:  # the program has not answered
                    return []
                case _:  # this server does not know the session, or has not answered
                    continue
        return None


def _parties_to_locate(objects: list[OverviewObject]) -> list[ShownParty]:
    """The parties whose stacks are worth showing, the most important first.

    They are the first holder of each object that is shown in detail and of those in its chain, then the first waiters
    of the detailed objects, and then all holders that have held an object for some time.
    """
    detailed = [entry for entry in objects if "chain" in entry]  # the stuck objects and the open one
    detailed.sort(key=lambda entry: entry["is_open"], reverse=True)
    parties: list[ShownParty] = []
    for entry in detailed:
        for link in (entry, *entry["chain"]):
            parties += link["holders"][:1]
    for entry in detailed:
        count = OPEN_WAITERS_MAX if entry["is_open"] else 1
        parties += entry["waiters"][:count]
    for entry in objects:
        parties += [holder for holder in entry["holders"] if holder.get("for_s")]
    return list(filter(_has_stack, parties))


def _has_stack(party: ShownParty) -> bool:
    """Whether the party is a known thread, and not of `dthreading lock`, whose stack is of no interest."""
    return party.get("thread", 0) > 0 and not command_of(party)
