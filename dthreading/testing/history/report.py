# SPDX-License-Identifier: Apache-2.0
"""Formats the error message for a history that is not linearizable."""

from collections.abc import Sequence
from typing import Final

from dthreading.testing.history.linearizability import Finding
from dthreading.testing.history.recorded import Call, Declaration

__all__ = ["describe"]

CALLS_SHOWN_MAX: Final = 40
"""Only the latest calls are shown: earlier ones seldom matter, and the message should fit on a page."""


def describe(name: str, declaration: Declaration, calls: Sequence[Call], finding: Finding) -> str:
    """Returns the message for a violation: the offending calls, the calls before them, and the possible states.

    `calls` are those of the object `name`. `finding` must be a violation, so it has a culprit or forgotten calls.
    """
    kind, arguments = declaration
    subject = f"{kind}({', '.join(map(repr, arguments))}) {name!r}"
    if finding.culprit is None:  # every answer is explained, but a wake-up was lost
        lines = [f"{subject}: in every order of the calls, a caller is left waiting who could go on:"]
        lines += [f"  ! {call}" for call in finding.forgotten]
        prefix = [call for call in calls if call not in finding.forgotten]
    else:
        lines = [f"{subject}: no order of its calls explains this one:", f"  ! {finding.culprit}"]
        prefix = [call for call in calls if call.called < finding.culprit.end and call is not finding.culprit]
    lines += ["The calls up to that point, with [beginning, end]; ~ marks those that may overlap it:"]
    if len(prefix) > CALLS_SHOWN_MAX:
        lines.append(f"    ({len(prefix) - CALLS_SHOWN_MAX} earlier calls)")
    for call in prefix[-CALLS_SHOWN_MAX:]:
        overlaps = finding.culprit is not None and call.end > finding.culprit.called
        mark = "~" if overlaps else " "
        lines.append(f"  {mark} {call}")
    lines += ["Before it the object may have been in state:", *(f"    {state}" for state in finding.states)]
    return "\n".join(lines)
