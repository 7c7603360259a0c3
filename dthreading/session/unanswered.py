# SPDX-License-Identifier: Apache-2.0
"""Messages that get no reply (Detach, Acknowledge): how long to keep them, and which replies to acknowledge.

Such a word has arrived when a keepalive that was sent after it, on the same connection, is acknowledged. Arrived is not
chosen: a replica that dies just then may take the word with it. That costs nobody what was promised: an attachment then
lasts as long as its session, and an item counts as on its way until its call slot is used again, so it would come once
more if this client died before that.
"""

from __future__ import annotations

from collections import deque

from dthreading.session.calls import CallSlot

__all__ = ["Unanswered"]


class Unanswered:
    """Kept words, and call slots whose last answer carried an item."""

    def __init__(self) -> None:
        self._words: deque[tuple[int, bytes]] = deque()
        """Each with the number of the last keepalive before it."""
        self._carried: deque[CallSlot] = deque()

    def carried(self, call_slot: CallSlot, number: int) -> None:
        """The caller has the item that came with this answer; 0: none came. Any thread, while it owns the call slot."""
        call_slot.unacknowledged = number
        if number and not call_slot.acknowledging:
            call_slot.acknowledging = True
            self._carried.append(call_slot)

    def acknowledgements(self) -> tuple[tuple[int, int], ...]:
        """(call slot, number) of the items to acknowledge; a call slot that was used again has said so by itself."""
        answers: list[tuple[int, int]] = []
        for _ in range(len(self._carried)):
            call_slot = self._carried.popleft()
            call_slot.acknowledging = False
            number = call_slot.unacknowledged
            if number and number == call_slot.number:
                answers.append((call_slot.index, number))
        return tuple(answers)

    def keep(self, word: bytes, beat: int) -> None:
        """The word was said after keepalive `beat`, or will be."""
        self._words.append((beat, word))

    def acknowledged(self, beat: int) -> None:
        """Keepalive `beat` has arrived, and all that was said before it."""
        while self._words and self._words[0][0] < beat:
            self._words.popleft()

    def again(self, beat: int) -> list[bytes]:
        """All words, which are said again now, after keepalive `beat`."""
        self._words = deque((beat, word) for _, word in self._words)
        return [word for _, word in self._words]
