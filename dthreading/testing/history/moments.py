# SPDX-License-Identifier: Apache-2.0
"""Splits calls into *moments*, the atomic steps that the search for linearizability puts in order.

Moments refer to each other by their indexes. A set of moments is an integer with one bit for each index. A call is
*settled* if it has returned or raised.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from dthreading.testing.history.models.model import Model, Part
from dthreading.testing.history.recorded import SESSION_ENDED, UNDO, Call

__all__ = ["Moment", "split_into_moments", "unsettled_by_session_end"]


@dataclass(frozen=True, slots=True)
class Moment:
    """One part of a call, which takes effect atomically."""

    call: Call
    part: Part
    index: int
    predecessor: int | None
    """The moment that must take effect before this one, if any."""
    session_end: int | None
    """The end of its session, after which it cannot take effect; None if the history has no such end."""
    equivalent: int | None
    """For an unsettled call, an earlier moment with the same effect. Only orders with that moment first are tried."""

    @property
    def is_inevitable(self) -> bool:
        """Whether it takes effect sooner or later, although no caller waits for it."""
        return self.call.operation in {SESSION_ENDED, UNDO}

    def has_lost_session(self, done: int) -> bool:
        """Whether the end of its session is in the bit set `done`."""
        return self.session_end is not None and bool(done >> self.session_end & 1)


def split_into_moments(model: Model, calls: Sequence[Call]) -> list[Moment]:
    """Returns the moments of all calls. The ends of sessions come first, so that the others can refer to them."""
    moments: list[Moment] = []
    # Indexes of moments: by the number of a call, by session, and by equivalence key. None is looked up but never
    # stored, so a call without an `after` or a key gets no such constraint.
    last_of_call: dict[int | None, int] = {}
    end_of_session: dict[str, int] = {}
    last_with_key: dict[object, int] = {}
    for call in sorted(calls, key=lambda call: (call.operation != SESSION_ENDED, call.called)):
        previous = last_of_call.get(call.after)
        key = None if call.is_settled else model.equivalence_key(call)
        for part in model.parts(call):
            index = len(moments)
            session_end = end_of_session.get(call.session)
            equivalent = last_with_key.get(key)
            moments.append(Moment(call, part, index, previous, session_end, equivalent))
            if key is not None:
                last_with_key[key] = index
            previous = index
        last_part = len(moments) - 1
        if call.operation == SESSION_ENDED:
            end_of_session[call.session] = last_part
        last_of_call[call.number] = last_part
    return moments


def unsettled_by_session_end(moments: Sequence[Moment]) -> dict[int, int]:
    """Maps the end of each session to the bit set of its unsettled moments, which cannot take effect any later."""
    unsettled: dict[int, int] = {}
    for moment in moments:
        if moment.session_end is not None and not moment.call.is_settled:
            unsettled[moment.session_end] = unsettled.get(moment.session_end, 0) | (1 << moment.index)
    return unsettled
