# SPDX-License-Identifier: Apache-2.0
"""Runs hypothesis-generated steps on our objects and the standard library's, which must be equal after each.

Steps include Ctrl-C during a wait, Ctrl-C at the moment of the grant (before the thread resumes, or with the
withdrawal in flight while another thread acts), and timeouts that expire just as the call is granted.

With a TEST_SCALE above 1 the seeds are random. With -s, each test prints how many steps were compared. comparison.py
says what is compared, and reference.py lists the intended differences.
"""

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule, run_state_machine_as_test

from tests.faults.stateful.comparison import Comparison, compared
from tests.faults.stateful.sharing import SharingComparison
from tests.faults.stateful.specs import SPECS, Spec
from tests.scale import SCALE

EXAMPLES = 60 * SCALE
STEPS = 50

RESTART = 19
PASS_TIME = range(16, 19)
RACE_TIME = 15
RACE_INTERRUPT = (13, 14)
INTERRUPT = 12
MOVE = (10, 11)
SPANS_S = (0.25, 0.5, 1, 3)
"""Time steps that end before, at and after the timeouts of 1, 1.5, 2 and 2.5 seconds."""


def is_two_messages(text: str) -> bool:
    """Return whether this is a Condition's wait with no timeout left.

    It is one step in the standard library, but two messages for us, a wait and a withdrawal. Another message can come
    between them, so either side may get the lock first.
    """
    return text.startswith(("full.wait", "empty.wait")) and text.endswith(("(0)", "(-1)", " 0)", " -1)"))


def machine_for(specs: tuple[Spec, ...], kind: type[Comparison] = Comparison) -> type[RuleBasedStateMachine]:
    """Return a state machine whose programs use one object made from one of these specs."""
    most = max(len(spec.operations) for spec in specs)

    class Program(RuleBasedStateMachine):
        comparison: Comparison | None = None

        @initialize(threads=st.integers(2, 4), processes=st.integers(1, 2), spec=st.sampled_from(specs))
        def begin(self, threads: int, processes: int, spec: Spec) -> None:
            self.spec = spec
            self.comparison = kind(threads, processes, spec.make, spec.reads)

        @precondition(lambda self: self.comparison is not None)
        @rule(turn=st.integers(0, 19), which=st.integers(0, 3), operation=st.integers(0, most - 1))
        def step(self, turn: int, which: int, operation: int) -> None:
            """Take a step. This is a single rule, because Hypothesis would give several rules equal weight."""
            comparison = self.comparison
            assert comparison is not None
            if turn in MOVE and isinstance(comparison, SharingComparison) and comparison.idle:
                self.move(comparison, comparison.idle[which % len(comparison.idle)], operation)
            elif turn == RESTART:
                comparison.restore()
            elif turn == INTERRUPT and comparison.waiting:
                comparison.interrupt(comparison.waiting[which % len(comparison.waiting)])
            elif turn in PASS_TIME or not comparison.idle:
                comparison.pass_time(SPANS_S[operation % len(SPANS_S)])
            else:
                thread = comparison.idle[which % len(comparison.idle)]
                text, work = self.spec.operations[operation % len(self.spec.operations)]
                if not self.spec.may(comparison, thread, text):
                    return
                if isinstance(comparison, SharingComparison) and comparison.are_some_local:
                    comparison.let_them_look()
                    return
                waiting = comparison.waiting
                if turn in RACE_INTERRUPT and waiting and not is_two_messages(text) and not comparison.may_act_for_long:
                    struck = waiting[(which + operation) % len(waiting)]
                    comparison.race_interrupt(struck, thread, text, work, on_the_way=turn == RACE_INTERRUPT[0])
                elif turn == RACE_TIME and waiting:
                    comparison.race_timeouts(SPANS_S[(which + operation) % len(SPANS_S)], thread, text, work)
                else:
                    comparison.step(thread, text, work)

        def move(self, comparison: SharingComparison, thread: int, way: int) -> None:
            """Share the object, or once it is shared, hand it to the other process."""
            if comparison.is_private or comparison.is_handed_over:
                comparison.share(thread, way)
            elif not comparison.is_acting():
                comparison.hand_over(thread)

        def teardown(self) -> None:
            if self.comparison is not None:
                try:
                    self.comparison.pass_time(100)
                finally:
                    self.comparison.end()

    return Program


def try_all(specs: tuple[Spec, ...], examples: int, kind: type[Comparison] = Comparison) -> None:
    run_state_machine_as_test(
        machine_for(specs, kind),
        settings=settings(
            max_examples=examples,
            stateful_step_count=STEPS,
            derandomize=SCALE == 1,
            database=None,
            deadline=None,
            suppress_health_check=list(HealthCheck),
        ),
    )


@pytest.mark.timeout(600 * SCALE)
@pytest.mark.parametrize("specs", SPECS, ids=lambda specs: specs[0].name)
def test_objects_match_standard_library(specs: tuple[Spec, ...], monkeypatch: pytest.MonkeyPatch) -> None:
    """Results, exceptions and their messages, blocked threads, sizes and flags are compared."""
    monkeypatch.setenv("DTHREADING_NAMING", "auto")
    before = compared[0]
    try_all(specs, EXAMPLES)
    print(f"{specs[0].name}: {compared[0] - before} steps compared")
    assert compared[0] - before > EXAMPLES


@pytest.mark.every_part
@pytest.mark.timeout(600 * SCALE)
@pytest.mark.parametrize("specs", SPECS, ids=lambda specs: specs[0].name)
def test_objects_match_standard_library_when_shared_midway(
    specs: tuple[Spec, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The object starts private, and is shared while threads wait for it, hold it, or have filled it."""
    monkeypatch.setenv("DTHREADING_NAMING", "auto")
    before = compared[0]
    try_all(specs, EXAMPLES, SharingComparison)
    print(f"{specs[0].name}: {compared[0] - before} steps compared")
    assert compared[0] - before > EXAMPLES
