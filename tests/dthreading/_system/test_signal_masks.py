# SPDX-License-Identifier: Apache-2.0
"""The signal mask of one of our threads, and that of the program's code in it."""

import _thread
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from dthreading._system.signal_masks import block_signals, programs_signals


def mask():
    return signal.pthread_sigmask(signal.SIG_BLOCK, ())


@pytest.fixture
def in_thread():
    """Calls functions in one other thread, which has inherited a mask with only SIGUSR2."""
    with ThreadPoolExecutor(
        1, initializer=signal.pthread_sigmask, initargs=(signal.SIG_SETMASK, [signal.SIGUSR2])
    ) as pool:
        yield lambda function: pool.submit(function).result()


def mask_for_program():
    with programs_signals():
        with programs_signals():
            pass
        return mask()


def test_signals_of_faults_and_profilers_are_not_blocked(in_thread):
    in_thread(block_signals)
    assert {signal.SIGTERM, signal.SIGINT, signal.SIGCHLD, signal.SIGALRM} <= in_thread(mask)
    assert not {signal.SIGSEGV, signal.SIGABRT, signal.SIGPIPE, signal.SIGPROF} & in_thread(mask)


def test_programs_code_runs_with_the_inherited_mask(in_thread):
    assert in_thread(mask_for_program) == {signal.SIGUSR2}
    in_thread(block_signals)
    for _ in range(2):
        assert in_thread(mask_for_program) == {signal.SIGUSR2}
        assert signal.SIGTERM in in_thread(mask)


def test_pending_sigchld_is_not_blocked_for_the_programs_code(in_thread):
    """It is pending for a moment whenever a child of one of our threads has ended."""
    in_thread(block_signals)
    in_thread(lambda: signal.raise_signal(signal.SIGCHLD))
    assert in_thread(mask_for_program) == {signal.SIGUSR2}


def test_green_thread_blocks_nothing(in_thread, monkeypatch):
    assert in_thread(mask) == {signal.SIGUSR2}
    monkeypatch.setattr(_thread, "get_ident", lambda *_: 0)
    in_thread(block_signals)
    assert in_thread(mask) == {signal.SIGUSR2}
