# SPDX-License-Identifier: Apache-2.0
"""Members that are addresses, `host:port`, and how often each has not answered."""

import socket
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Final

from concoord.object.membership import Membership

PING_S: Final = 1.0
"""The time limit of a round, during which other calls wait."""

PINGS_AT_ONCE_MAX: Final = 256
"""Each ping takes a thread. Members that were not pinged by the end of the round keep their counts."""


class Pinger(Membership):
    def ping_members(self) -> dict[str, int]:
        """The leader connects to each member. Returns how many rounds in a row each has missed."""
        pool = ThreadPoolExecutor(PINGS_AT_ONCE_MAX)
        pings = {member: pool.submit(_ping, member) for member in self.members}
        wait(pings.values(), PING_S)
        pool.shutdown(wait=False, cancel_futures=True)
        for member, ping in pings.items():
            if not ping.cancelled():
                self.members[member] = 0 if ping.done() and ping.exception() is None else self.members[member] + 1
        return self.members


def _ping(member: str) -> None:
    host, _, port = member.rpartition(":")
    socket.create_connection((host, int(port)), 2 * PING_S).close()
