# SPDX-License-Identifier: Apache-2.0
"""The query `status` near a quota, when it has to search many objects."""

from collections.abc import Callable, Iterator
from unittest.mock import Mock

import pytest

from dthreading.wire.auth.rights import Rights
from dthreading.wire.messages import Query, QueryAnswer
from replicas.daemon import admin_queries
from replicas.daemon.page.overview import ROUND_S
from replicas.replica.admin import status as admin_status
from tests.replicas.daemon.harness import Running


@pytest.fixture
def nearly_full(start_daemon: Callable[..., Running], monkeypatch: pytest.MonkeyPatch) -> Running:
    """A daemon near its total quota, with four queues that take one slice each."""
    monkeypatch.setattr(admin_status, "COMPARED_AT_ONCE", 1)
    running = start_daemon("--total-mb-max=1")
    client = running.client()
    for name, size in {"a": 200, "b": 100, "c": 300, "d": 900_000}.items():
        client.call(client.attach("SimpleQueue", name), "put", True, bytes(size))
    return running


def test_status_names_largest_of_many_objects_while_other_queries_are_answered(nearly_full: Running) -> None:
    operator = nearly_full.operator()
    operator.write(Query(100, "status", ()))
    assert operator.query("locks", "absent") == ()
    (quota,) = operator.take(QueryAnswer).value["quotas"]
    assert quota["largest"] == ("d", "c", "a")


@pytest.mark.parametrize(("slice_s", "steps"), [(0.0, 2), (0.06, 6)])
def test_status_pauses_by_time_and_not_after_each_slice(
    nearly_full: Running, monkeypatch: pytest.MonkeyPatch, slice_s: float, steps: int
) -> None:
    """Each pause costs the status a whole iteration, which is long on a busy replica."""

    def search(*_: object) -> Iterator[None]:
        for _slice in range(10):
            nearly_full.loop.now_s += slice_s
            yield

    monkeypatch.setattr(admin_queries, "name_largest_objects", search)
    step = Mock(wraps=nearly_full.daemon.admin._statuses._run_in_slices)
    monkeypatch.setattr(nearly_full.daemon.admin._statuses, "_run_in_slices", step)
    nearly_full.operator().query("status")
    assert step.call_count == steps


def test_status_is_sent_without_names_before_the_page_gives_up(
    nearly_full: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    def search(*_: object) -> Iterator[None]:
        for _slice in range(100):
            nearly_full.loop.now_s += 0.125
            yield

    monkeypatch.setattr(admin_queries, "name_largest_objects", search)
    operators = [nearly_full.operator() for _ in range(2)]  # the second also waits for the search of the first
    asked_s = nearly_full.loop.now_s
    for operator in operators:
        operator.write(Query(1, "status", ()))
    statuses = [operator.take(QueryAnswer).value for operator in operators]
    assert nearly_full.loop.now_s - asked_s < ROUND_S
    assert [status["quotas"][0]["largest"] for status in statuses] == [(), ()]


def test_statuses_asked_during_a_search_share_the_next(nearly_full: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    search = Mock(wraps=admin_status.name_largest_objects)
    monkeypatch.setattr(admin_queries, "name_largest_objects", search)
    operators = [nearly_full.operator() for _ in range(10)]
    for number, operator in enumerate(operators):
        operator.write(Query(number, "status", ()))
    for number, operator in enumerate(operators):
        answer = operator.take(QueryAnswer)
        assert (answer.number, answer.value["quotas"][0]["largest"]) == (number, ("d", "c", "a"))
    assert search.call_count == 2


def test_status_is_answered_after_a_search_has_failed(nearly_full: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(admin_queries, "name_largest_objects", Mock(side_effect=MemoryError))
        patch.setattr(nearly_full.daemon.clients, "rights", lambda _: Rights())
        with pytest.raises(MemoryError):
            nearly_full.daemon.admin.on_query(0, Query(1, "status", ()), b"")
    assert nearly_full.operator().query("status")["quotas"][0]["largest"] == ("d", "c", "a")
