# SPDX-License-Identifier: Apache-2.0
"""Recognises what dthreading's client logs in a program's output.

A program may add a prefix to each record, so no pattern is tied to the beginning of a line. The tests match all of them
against the output of real programs.
"""

import re
from typing import Final

__all__ = ["first_deadlock", "shorten"]

_DEADLOCK: Final = re.compile(
    r"deadlock: (?P<report>(\d+ threads or tasks wait for each other|a thread or task waits for itself).*"
    r"(\n(\([a-z]\) |    at |and \d+ more).*)*)"
)
"""The report of a deadlock, with its further lines, as `dthreading.wire.admin.deadlocks` formats it."""

_EXPLANATIONS: Final = re.compile(
    r"(?<=is in jeopardy): no replica has acknowledged a keepalive.*"
    r"|; what it held may be another's by now.*"
    r"|(?<=this process stood still), in a pause or in a long C call[^;]*"
    r"|(?<=before its lease ran out), on request, or because [^;]* says which"
)
"""What the client adds to the news of a lost session. In a test, the cause is the fault that the timeline shows."""


def first_deadlock(output: str) -> str:
    """The first report of a deadlock in a program's output; "" if there is none."""
    match = _DEADLOCK.search(output)
    return "" if match is None else match["report"]


def shorten(line: str) -> str:
    """The line without our explanations and advice, which would bury the faults in a timeline."""
    return _EXPLANATIONS.sub("", line)
