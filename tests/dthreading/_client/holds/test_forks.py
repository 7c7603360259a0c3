# SPDX-License-Identifier: Apache-2.0
"""A process recognises inherited objects, and a fork in progress."""

import functools
import operator
import os
import sys
import types

from dthreading._client.holds import forks as module


def test_is_inherited_in_child_before_and_after_our_fork_hook(monkeypatch):
    parent = os.getpid() + 1
    assert not module.is_inherited(module.generation())
    for pids in ([parent], [parent, os.getpid()]):
        monkeypatch.setattr(module, "_forks", pids)
        assert module.is_inherited(1)


def test_is_in_fork_only_during_own_threads_fork(background):
    """A later frame may have the address of one that has ended, and be at the same offset in its own function."""

    def forks(*hooks):
        return list(map(operator.call, hooks))

    assert forks(module._note_fork, module.is_in_fork) == [None, True]
    elsewhere = functools.partial(background, forks, module._note_fork)
    assert forks(module._note_fork, lambda: elsewhere().result(), module.is_in_fork)[2]

    another = types.FunctionType(forks.__code__.replace(co_name="another"), globals())
    kept = []
    for _ in range(100):
        assert another(module.is_in_fork) == [False]
        kept += another(sys._getframe)  # so the next one has another address
