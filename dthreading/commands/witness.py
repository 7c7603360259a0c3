# SPDX-License-Identifier: Apache-2.0
"""Tells whether a signal has gone to the whole process group of `dthreading lock`, or to that process alone.

Ctrl-C and `killpg` reach the command directly, so forwarding them would give it the signal twice. The receiver cannot
tell `killpg` from `kill`, since even their `siginfo` is equal. So the *witness*, a fork that stays in our group, blocks
all signals: one that is pending there has gone to the group. The watchdog cannot do this, since it leaves the group.

`pkill -f` with words of the command reaches both the command and `lock`, whose command line has them too. The witness
therefore shows these words, so that such a signal also counts as the group's. It must show none that the command has
lost, as by `exec`, and its name must not contain "lock": a signal that misses the command would count too.

The witness shares the parent's open files, and exits when its socket closes. The watchdog inherits the parent's end, so
if the parent is killed, the witness stays until the watchdog has stopped the command.
"""

import contextlib
import math
import os
import signal
import socket
import sys
import time
from collections.abc import Sequence
from typing import Final

from dthreading._system import processes
from dthreading._system.platforms import IS_LINUX
from dthreading._system.process_trees import group_of

assert sys.platform != "win32"

from dthreading.commands.forks import Fork, rename  # noqa: E402 - for mypy, it is empty on Windows

DELAY_S: Final = 0.05
"""How much later than ours the witness's signal may come. `timeout` signals its child first, and then the group."""

REPEAT_S: Final = 1.0
"""For how long after a signal to the group an equal one counts as a launcher's copy of it."""

ANSWER_S: Final = 2.0
"""How long to wait for the witness, which SIGSTOP may have suspended. Nobody watches the lock meanwhile."""

NAME: Final = b"signal-witness"

SHORTEN: Final = 0
"""In place of a signal's number: show only the end of the words. Its length follows, in `LENGTH_BYTES`."""

LENGTH_BYTES: Final = 4


class Witness(Fork):
    """The parent's handle on a new witness."""

    def __init__(self, command: Sequence[str]) -> None:
        self._seen_s: dict[int, float] = {}
        """By signal, the time at which the witness has last reported it."""
        self._shown = " ".join(command).rstrip()
        self._socket, far_end = socket.socketpair()
        self._socket.settimeout(ANSWER_S)
        with far_end:
            super().__init__(NAME, lambda: self._answer(far_end), command)

    def follow(self, pid: int) -> None:
        """Has the witness show only that end of its words with which the command line of this process still ends."""
        process = processes.find(pid) if IS_LINUX and self._shown else None
        line = " ".join(process.command_line).rstrip() if process else ""  # empty during `exec`, and after the exit
        if line and not line.endswith(self._shown):
            self._shown = os.path.commonprefix([line[::-1], self._shown[::-1]])[::-1]  # noqa: RUF071 - not paths
            with contextlib.suppress(OSError):  # it has exited
                self._socket.sendall(bytes([SHORTEN]) + len(self._shown).to_bytes(LENGTH_BYTES))

    def has_group_had(self, number: int, received_s: float) -> bool:
        """Whether the whole group has had the signal that we received at this time.

        Must be asked about each one: a signal stays pending in the witness until then, and would count for a later one.
        `received_s` is a time of `time.monotonic`.
        """
        if not self._take(number):
            time.sleep(DELAY_S)
            self._take(number)
        # The witness reports equal signals as one, so a report covers all that we had received by then.
        if received_s <= self._seen_s.get(number, -math.inf):
            return True
        # A launcher in our group, such as `timeout`, has had the group's signal too, and may repeat it.
        has_launcher = group_of(os.getppid()) == os.getpgrp()
        return has_launcher and received_s <= self._seen_s.get(number, -math.inf) + REPEAT_S

    def close(self) -> None:
        """Kills the witness, and closes its socket."""
        self.kill()
        self._socket.close()

    def _take(self, number: int) -> bool:
        """Takes the signal from the witness if it is pending there, and returns whether it was."""
        try:
            self._socket.send(bytes([number]))
            (was_pending,) = self._socket.recv(1)
        except OSError, ValueError:  # the latter if it has exited
            self.close()  # a late answer would be taken for the next one
            return False  # a signal that comes twice does less harm than one that never comes
        if was_pending:
            self._seen_s[number] = time.monotonic()
        return bool(was_pending)

    def _answer(self, far_end: socket.socket) -> None:
        """Runs in the witness until the parent is gone. Each question is a signal's number, and each answer a bool."""
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        self._socket.close()
        while question := far_end.recv(1):
            if question[0] == SHORTEN:
                length = int.from_bytes(far_end.recv(LENGTH_BYTES, socket.MSG_WAITALL))
                rename(NAME, [self._shown[len(self._shown) - length :]])
                continue
            if is_pending := question[0] in signal.sigpending():
                signal.sigwait({question[0]})
            far_end.send(bytes([is_pending]))
