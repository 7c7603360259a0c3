# SPDX-License-Identifier: Apache-2.0
"""The loop of a runner, without its process."""

import weakref
from unittest import mock

from dthreading.futures import _runner_main


class Batch:
    folder = None


def test_idle_runner_keeps_nothing_of_its_last_batch(monkeypatch):
    monkeypatch.setattr(_runner_main, "become_root", lambda: None)
    monkeypatch.setattr(_runner_main, "_run_batch", lambda *_: None)
    sent, kept = weakref.WeakSet(), []

    def receive():
        kept.append(len(sent))
        if len(kept) > 1:
            return None
        sent.add(batch := Batch())
        return batch, 0.0, 0

    _runner_main.main(mock.Mock(recv=receive), mock.Mock(), initializer=None)
    assert kept == [0, 0]
