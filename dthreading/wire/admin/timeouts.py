# SPDX-License-Identifier: Apache-2.0
"""How long the sender of an operator's query waits, and the keepalive with which a replica asks it to wait longer."""

from typing import Final

from dthreading.wire.messages import MoveOn

MEMBER_TIMEOUT_S: Final = 3.0
"""How long a replica waits for another member's answer. For some queries the member waits a second for a client."""

KEEPALIVE_INTERVAL_S: Final = MEMBER_TIMEOUT_S
"""How long a replica works on a query before each keepalive.

It must not be shorter, because a member that asks takes any message but the answer for a protocol error.
"""

COMMAND_TIMEOUT_S: Final = KEEPALIVE_INTERVAL_S + 2.0
"""How long a command waits for any message. The margin is for a busy replica, whose keepalive is late."""


def query_keepalive(reason: str) -> MoveOn:
    """Returns the message that restarts a command's timeout while its query is being answered.

    To a client with a session, `MoveOn` means "use another replica". It serves here because it is the only message
    that a command skips.
    """
    return MoveOn(reason)
