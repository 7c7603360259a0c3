# SPDX-License-Identifier: Apache-2.0
"""Closes a local lock that other threads may be using, so that only its counterpart in the group is valid afterwards.

One rule makes this safe with and without the GIL: a thread *first* acquires or releases the local lock, and *then*
calls `confirm_open`. A move does the reverse: it sets up a `Closing`, reads the holder, and completes the closing. So
either the move sees what the thread did, or the thread sees the closing.

Nothing here calls the group.
"""

from typing import Final

from dthreading._client.process.interpreter import Decisions, LocalHolder

__all__ = ["UNKNOWN_HOLDER", "Closing"]


UNKNOWN_HOLDER: Final = LocalHolder(ident=0, depth=1)
"""The holder of a Lock, which has no owner."""


class Closing(Decisions):
    """One attempt of a move to close a local lock, after which only the counterpart is valid.

    The move and the lock's users race to decide the outcome. If a user calls `settle` before the move calls `close`,
    the attempt fails, since the holder that the move has read may be out of date.

    A second race follows if the lock was held: the hold that is now in the group must be *claimed* by one thread only.
    """

    __slots__ = ()

    def close(self, holder: LocalHolder) -> bool:
        """Tries to close with that holder, who then holds the group's lock. Returns whether it succeeded."""
        return self.decide("holder", holder) is not None

    def settle(self) -> LocalHolder | None:
        """Makes the attempt fail if it is undecided. Returns the holder that it has closed with; None if it failed."""
        holder: LocalHolder | None = self.decide("holder", None)
        return holder

    def claim(self, claimant: object) -> bool:
        """Returns True to the first claimant only, which takes over the hold that has moved to the group.

        A claimant is a new object that stands for one call.
        """
        return self.decide("claimant", claimant) is claimant

    def is_claimed_by(self, claimant: object) -> bool:
        """Whether that claimant has won. An interrupt may have kept it from getting the result of `claim`."""
        return self.get("claimant") is claimant
