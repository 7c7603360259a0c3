# SPDX-License-Identifier: Apache-2.0
"""The warning at exit about items that end with an unnamed queue."""

import pytest

from dthreading._client.handles import exit_warning
from dthreading.errors import GroupUnreachable
from tests.dthreading._client.log_messages import logged_by


@pytest.fixture(autouse=True)
def _no_queues(monkeypatch):
    monkeypatch.setattr(exit_warning, "_has_data", False)


def test_warning_lists_queues_and_suggests_a_name(answer_queries, caplog):
    answer_queries(exit_warning, ends=[("Queue", "shop.jobs", 3), ("LifoQueue", "shop.undo", 1)])
    exit_warning.note_unnamed("Queue")
    exit_warning._warn_of_lost_items()
    (warning,) = logged_by(exit_warning, caplog)
    assert "Queue 'shop.jobs' (3), LifoQueue 'shop.undo' (1)" in warning
    assert "Queue(name='shop.jobs')" in warning


@pytest.mark.parametrize("answer", [[], ConnectionRefusedError(), GroupUnreachable("unknown query")])
def test_no_warning_without_items_or_answer(answer_queries, caplog, answer):
    queries = answer_queries(exit_warning, ends=answer)
    exit_warning.note_unnamed("Queue")
    exit_warning._warn_of_lost_items()
    assert (queries, logged_by(exit_warning, caplog)) == (["ends"], [])


def test_no_query_without_unnamed_queue_or_with_configured_group(answer_queries, configure):
    queries = answer_queries(exit_warning, ends=[])
    exit_warning.note_unnamed("Lock")
    exit_warning.note_unnamed("Value")
    exit_warning._warn_of_lost_items()
    configure(servers=("replica:1",))
    exit_warning.note_unnamed("Queue")
    exit_warning._warn_of_lost_items()
    assert queries == []


def test_warning_of_failed_items_suggests_a_name_for_their_queue(answer_queries, caplog):
    answer_queries(exit_warning, ends=[("Queue", "shop.jobs.failed", 3)])
    exit_warning.note_unnamed("Queue")
    exit_warning._warn_of_lost_items()
    (warning,) = logged_by(exit_warning, caplog)
    assert "Queue(name='shop.jobs')" in warning
