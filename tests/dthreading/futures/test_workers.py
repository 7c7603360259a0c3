# SPDX-License-Identifier: Apache-2.0
"""When a worker replaces a runner whose files have changed. The runners are mocks, and no time passes."""

from unittest import mock

import pytest

from dthreading.futures import _workers
from dthreading.futures._messages import CallBatch
from dthreading.futures._runner import RunnerOptions

HALF_DEPLOYED = {"a.py": "new"}
DEPLOYED = {"a.py": "new", "b.py": "new"}


@pytest.mark.parametrize(
    ("changes", "is_replaced"),
    [([{}], False), ([HALF_DEPLOYED, DEPLOYED, DEPLOYED], True), ([HALF_DEPLOYED, {}], False)],
    ids=["unchanged", "still changing", "changed back"],
)
def test_runner_is_replaced_once_its_files_have_stopped_changing(monkeypatch, changes, is_replaced):
    old, new = mock.Mock(), mock.Mock()
    old.changed_files.side_effect = changes
    monkeypatch.setattr(_workers, "RunnerProcess", mock.Mock(side_effect=[old, new]))
    monkeypatch.setattr(_workers, "sleep", mock.Mock())
    worker = _workers._Worker(mock.Mock(), RunnerOptions(follows_edits=True), mock.Mock(), mock.Mock())

    worker._run_batch(mock.Mock(CallBatch, number=1), send=mock.Mock())

    assert old.changed_files.call_count == len(changes)
    assert (old.close.called, old.run.called, new.run.called) == (is_replaced, not is_replaced, is_replaced)
