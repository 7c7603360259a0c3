# SPDX-License-Identifier: Apache-2.0
"""What private locks rely on in CPython. `make compat` runs this on every interpreter."""

import _thread
import sys
import time

import pytest

from dthreading.primitives.interpreter import NOBODY, Exit, holder_of, wait_for_exits


def test_an_rlock_tells_other_threads_who_has_it(background):
    lock = _thread.RLock()
    assert holder_of(lock) is NOBODY
    with lock, lock:
        assert background(holder_of, lock).result() == (_thread.get_ident(), 2)
    assert holder_of(lock) is NOBODY


def test_an_exit_runs_no_python_and_can_be_pointed_elsewhere():
    lock, leave, frames = _thread.allocate_lock(), Exit(), []
    leave.to = lock.__exit__
    lock.acquire()
    before = sys.getprofile()
    sys.setprofile(lambda frame, event, _: event == "call" and frames.append(frame))
    leave(None, None, None)
    sys.setprofile(before)
    assert not frames
    assert not lock.locked()
    leave.to = max
    assert leave(1, 2) == 2


@pytest.mark.usefixtures("_hasty")
def test_no_exit_goes_the_old_way_once_it_was_waited_for(background):
    leave, stop = Exit(), []
    leave.to = id

    def call():
        while not stop:
            leave(None)
            time.sleep(0)

    threads = [background(call) for _ in range(2)]
    try:
        for _ in range(300):
            calls = []
            leave.to = calls.append
            while not calls:
                time.sleep(0)
            leave.to = id
            wait_for_exits()
            count = len(calls)
            time.sleep(0)
            assert len(calls) == count
    finally:
        stop.append(True)
    for thread in threads:
        thread.result()
