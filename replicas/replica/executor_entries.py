# SPDX-License-Identifier: Apache-2.0
"""Builds the `Ran` entries that carry a worker's results, or the leader's refusals, into the log."""

from collections.abc import Callable
from typing import Final

from replicas.classes.worker_messages import CallOutcome, Done, Step
from replicas.machine.log_commands import codec
from replicas.objects.kinds.user_object import Ran
from replicas.replica.executor_records import RunRecord, StateName

__all__ = ["encode_results", "refusals_as_results"]

PART_BYTES: Final = 4 * 1024 * 1024
"""The most bytes of a change of state in one entry, and about the most of refused calls. More are split."""

REFUSALS_MAX: Final = 4096
"""The most refusals in one entry, so that it is quickly applied, and far below `ELEMENTS_MAX`."""


def encode_results(run: RunRecord, done: Done, new_name: Callable[[], tuple[int, int, int]]) -> dict[StateName, bytes]:
    """Returns the results as encoded `Ran` entries, in order, by the name of the state that each leaves.

    A large change takes several entries. Each names the state that it follows, and the last has the calls.
    `new_name` returns an unused name for a state.
    """
    # `run.calls` has the calls that went straight to the worker. Each is logged here once, whatever its steps.
    bodies = {key: run.calls[key].body for _, key, _ in done.steps if key in run.calls}
    entries: dict[StateName, bytes] = {}
    after = run.state
    for start in range(0, max(len(done.change), 1), PART_BYTES):  # one entry even without a change
        name = new_name()
        is_last = start + PART_BYTES >= len(done.change)
        calls = tuple(bodies.values()) if is_last else ()
        steps = tuple(done.steps) if is_last else ()
        ran = Ran(
            object=run.obj.number,
            after=after,
            name=name,
            calls=calls,
            steps=steps,
            change=done.change[start : start + PART_BYTES],
            part=len(entries),
            is_whole=is_last,
            now_ms=done.now_ms,
            due_ms=done.due_ms,
            listens=done.listens,
            last_error=done.last_error,
        )
        entries[name] = codec.encode(ran)
        after = name
    return entries


def refusals_as_results(run: RunRecord, now_ms: int) -> Done:
    """Returns as many pending refusals as fit one entry, in the form of a worker's results with no change of state."""
    steps: list[Step] = []
    last_error = run.obj.last_error
    size = 0
    for key, refusal in run.refusals.items():
        if len(steps) >= REFUSALS_MAX or size >= PART_BYTES:
            break
        size += len(refusal.message)
        if key in run.calls:  # the entry also carries the call
            size += len(run.calls[key].body)
        if run.is_own_work(key):  # it has no caller, so the object records the error
            steps.append((CallOutcome.UNCALLED, key, None))
            last_error = refusal.message
        else:
            steps.append((CallOutcome.REFUSED, key, (refusal.code, refusal.message)))
    return Done(
        run=run.run_id,
        steps=steps,
        change=b"",
        seen=(),
        now_ms=now_ms,
        due_ms=run.obj.due_ms,
        asks_again=False,
        listens=False,  # applies to these steps only: a refused caller is not registered for `@left`
        last_error=last_error,
    )
