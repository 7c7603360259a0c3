# SPDX-License-Identifier: Apache-2.0
"""A change of a record that was read from an attribute is not lost silently."""

import warnings
from dataclasses import dataclass

import pytest

from dthreading._client.containers.nested_values import lost_changes
from dthreading.objects import named, replicated


@dataclass
class Job:
    tries: int = 0


@replicated
class Board:
    def __init__(self):
        self.current = Job()
        self.jobs = {"a": Job()}

    def tries(self):
        return self.current.tries, self.jobs["a"].tries


@pytest.fixture
def board(group):
    yield named("board", Board)
    lost_changes.watched.clear()


def test_dropped_change_warns_at_next_call(board):
    board.current.tries += 1
    with pytest.warns(RuntimeWarning, match=r"the Job that was read from Board\.current was changed and never stored"):
        board.jobs["a"].tries += 1
    with pytest.warns(RuntimeWarning, match=r"Board\.jobs .* change it in a method"):
        assert board.tries() == (0, 0)


def test_change_that_is_assigned_back_does_not_warn(board):
    with warnings.catch_warnings(action="error"):
        job, jobs = board.current, board.jobs.copy()
        job.tries, jobs["a"].tries = 1, 2
        board.current, board.jobs = job, jobs
        del job, jobs
        assert board.current == Job(1)
        assert board.tries() == (1, 2)
