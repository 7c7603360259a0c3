# SPDX-License-Identifier: Apache-2.0
"""Collects the signals that `dthreading lock` is to forward, and on Linux tells the terminal's from the others.

The terminal sends Ctrl-C to our whole process group, so forwarding it would give it to the command twice. A signal that
a process has sent to us alone must be forwarded. Only `sigwaitinfo` shows the sender, so on Linux a thread waits for
the signals, while all other threads block them. Elsewhere a handler adds them, and any may be the terminal's.
"""

import contextlib
import os
import signal
import sys
import threading
from collections.abc import Iterator
from queue import Empty, SimpleQueue
from typing import Final, NamedTuple

from dthreading._system.process_trees import group_of

SERIES_MAX: Final = 5
"""How many waiting signals are kept one by one. More are a flood, in which equal signals are merged."""

_SI_KERNEL: Final = 0x80
"""The `si_code` of a signal that no process has sent, from <asm-generic/siginfo.h>."""


class Received(NamedTuple):
    """A signal that is waiting to be forwarded."""

    number: int
    may_be_from_terminal: bool


class SignalInbox:
    """Any thread or signal handler may add signals, and the main thread takes them."""

    def __init__(self) -> None:
        self.numbers: set[int] = set()
        """All signals that have come."""
        self._queue: SimpleQueue[Received | None] = SimpleQueue()  # its `put` is safe in a handler

    def add(self, number: int, *, may_be_from_terminal: bool) -> None:
        self.numbers.add(number)
        self._queue.put(Received(number, may_be_from_terminal))

    def wake(self) -> None:
        """Ends the present or the next wait of `take`."""
        self._queue.put(None)

    def take(self, timeout_s: float) -> list[Received]:
        """Waits at most this long for a signal, and returns those that have come, in order."""
        try:
            first = self._queue.get(timeout=timeout_s)
        except Empty:
            return []
        later = [self._queue.get() for _ in range(self._queue.qsize())]
        series = [received for received in (first, *later) if received]
        return series if len(series) <= SERIES_MAX else list(dict.fromkeys(series))

    @contextlib.contextmanager
    def listening(self, numbers: set[signal.Signals]) -> Iterator[None]:
        """On Linux, a thread adds these signals during the block, since their handler does not learn the sender.

        When the block ends, every signal that has come is in the inbox.
        """
        if sys.platform != "linux":
            yield
            return

        def listen() -> None:
            typed = set()  # the signals that the terminal has sent so far
            while True:
                # `sigtimedwait` would need no thread, but returns garbage if the process is suspended past its timeout.
                info = signal.sigwaitinfo(awaited)
                if info.si_signo == signal.SIGURG and info.si_pid == os.getpid():
                    return  # the block has ended
                if is_typed := info.si_code == _SI_KERNEL:
                    typed.add(info.si_signo)
                # A launcher in our group, such as `timeout`, gets the terminal's signal too, and passes it on to us.
                is_repeated = info.si_signo in typed and group_of(info.si_pid) == os.getpgrp()
                if info.si_signo in numbers:
                    self.add(info.si_signo, may_be_from_terminal=is_typed or is_repeated)

        awaited = numbers | {signal.SIGURG}  # we send that to end the thread; it is otherwise ignored
        were_blocked = signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
        listener = threading.Thread(target=listen, daemon=True)
        listener.start()
        assert listener.ident is not None
        try:
            yield
        finally:
            signal.pthread_kill(listener.ident, signal.SIGURG)
            listener.join()
            signal.pthread_sigmask(signal.SIG_UNBLOCK, awaited - were_blocked)
