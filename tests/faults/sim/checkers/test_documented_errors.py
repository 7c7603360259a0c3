# SPDX-License-Identifier: Apache-2.0
"""The checker of documented errors accepts what docs/guarantees.md promises, and nothing else."""

from types import SimpleNamespace
from typing import Any

import pytest

from dthreading.errors import DThreadingError, GroupUnreachable, LockLost, OutcomeUnknown
from tests.faults.sim.checkers.invariants.documented_errors import heard


def a_process(**known: Any) -> Any:
    """Return a fake process that has lost a session, but did not know so when the call began."""
    facts = {"known_losses": 0, "losses": 1, "stood_still_s": 0.0, "now": lambda: 0.0, "saw": lambda _: None}
    return SimpleNamespace(name="c1", **(facts | known))


def hears(error: DThreadingError, call: str, **known: Any) -> None:
    with heard(a_process(**known), call, waits=call != "`Event.set`"):
        raise error


@pytest.mark.parametrize(
    ("error", "call"),
    [
        (LockLost("it"), "`release` of a lock"),
        (OutcomeUnknown("it"), "`put`"),
        (GroupUnreachable("it"), "`Event.set`"),
    ],
)
def test_documented_error_passes(error: DThreadingError, call: str) -> None:
    """The error still reaches the program."""
    with pytest.raises(type(error)):
        hears(error, call)


@pytest.mark.parametrize(
    ("error", "call", "known"),
    [
        (OutcomeUnknown("it"), "`release` of a lock", {}),
        (GroupUnreachable("it"), "`release` of a lock", {}),
        (LockLost("it"), "`get`", {}),
        (OutcomeUnknown("it"), "`Barrier.wait`", {}),
        (OutcomeUnknown("it"), "`put`", {"losses": 0}),
        (LockLost("it"), "`notify`", {"losses": 0}),
    ],
)
def test_undocumented_error_fails_the_simulation(error: DThreadingError, call: str, known: dict[str, Any]) -> None:
    """The error belongs to another row, or reports a session loss that did not happen."""
    with pytest.raises(AssertionError, match="heard"):
        hears(error, call, **known)


@pytest.mark.parametrize(("took_s", "still_s", "late"), [(3.0, 0.0, False), (3.2, 0.0, True), (9.0, 5.0, False)])
def test_timeout_check_excludes_time_paused(took_s: float, still_s: float, late: bool) -> None:
    """The call's patience is added to its timeout once."""
    process = a_process()
    clock = iter((0.0, took_s))
    process.now = lambda: next(clock)

    def wait() -> None:
        with heard(process, "`Event.wait`", within_s=1.0):
            process.stood_still_s = still_s

    if late:
        with pytest.raises(AssertionError, match="its limit was"):
            wait()
    else:
        wait()
