# SPDX-License-Identifier: Apache-2.0
"""The document that the page and `dthreading top` show."""

import asyncio
import json
import random
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from dthreading.commands.show import top
from dthreading.wire.auth.rights import Rights
from dthreading.wire.messages import StackReply, StackRequest
from replicas.daemon.page import overview as page_overview
from replicas.daemon.page.overview import LISTED_MAX, PATIENCE_S, PROBLEMS_MAX, ROUND_S, Overview, PageQuery
from replicas.daemon.sockets.admin_client import MemberClient
from replicas.replica.admin.ages import Ages
from tests.replicas.daemon.harness import Client, Running


@pytest.fixture
def overview(running: Running) -> Iterator[Overview]:
    made = Overview(running.daemon, running.health)
    yield made
    made.close()


def document(running: Running, overview: Overview, **view: Any) -> dict[str, Any]:
    """The document, for which no program reports a stack."""
    task = running.loop.create_task(overview.document(PageQuery(**view)))
    running.loop.until(lambda: task.done() or running.loop.advance(PATIENCE_S / 10))
    return json.loads(task.result())


def names(shown: dict[str, Any]) -> list[str]:
    return sorted(entry["name"] for entry in shown["objects"])


def wait(running: Running, seconds: int) -> None:
    for _ in range(2 * seconds):
        running.loop.advance(0.5)


def top_text(shown: Any) -> str:
    return "\n".join(line.text for line in top._lines_of(shown))


def add_backlog(client: Client, name: str) -> int:
    handle = client.attach("Queue", name, 0, False)
    client.call(handle, "put", True, b"item")
    return handle


def put_in_lane(client: Client, handle: int, lane: bytes) -> None:
    client.call(handle, "put_labelled", True, b"item", None, 1, 0, (b"", lane, 1, False))


@pytest.mark.parametrize(("other", "is_located"), [("test-2", True), ("payroll", False)])
def test_stack_is_shown_only_to_a_viewer_of_all_namespaces_of_its_session(running, overview, other, is_located) -> None:
    holder = running.client()
    holder.acquire("orders")
    holder.acquire("bonus", other)
    document(running, overview, namespaces=("test*",), opened=("test", "orders"))
    assert any(isinstance(message, StackRequest) for message in holder.received) is is_located


def test_deadlock_has_no_stack_of_a_session_beyond_the_viewers_namespaces() -> None:
    waits = [{"session": n, "namespace": "test", "operation": "acquire", "places": [f"{n}.py:1"]} for n in (1, 2)]
    deadlock: Any = {"size": 2, "waits": waits}
    (shown,) = page_overview.visible_deadlocks([deadlock], Rights(namespaces=("test",)), lambda session: session == 1)
    assert [(wait["places"], wait["line"]) for wait in shown["waits"]] == [(["1.py:1"], "1.py:1"), ([], "")]


def test_document_lists_members_totals_and_holders(running: Running, overview: Overview) -> None:
    holder, waiter = running.client(), running.client()
    holder.acquire("orders")
    waiter.acquire("orders")
    shown = document(running, overview)
    assert [(member["replica"], member["role"], member["behind"]) for member in shown["members"]] == [(1, "leader", 0)]
    assert shown["totals"] == {"sessions": 2, "objects": 1, "waiting": 1}
    (lock,) = shown["objects"]
    assert [party["session"] for party in lock["holders"] + lock["waiters"]] == [holder.session, waiter.session]
    assert (shown["worries"], shown["deadlocks"], shown["is_cut"]) == ([], [], False)


def test_view_of_namespace_hides_other_objects_and_totals(running: Running, overview: Overview) -> None:
    client = running.client()
    client.acquire("orders", namespace="shop")
    client.acquire("salaries", namespace="payroll")
    shown = document(running, overview, namespaces=("sh*",))
    assert (names(shown), shown["totals"]) == (["orders"], {})


def test_document_is_cached_for_one_round(running: Running, overview: Overview) -> None:
    client = running.client()
    client.acquire("orders")
    first = document(running, overview)
    client.acquire("stock")
    assert document(running, overview) == first
    running.loop.advance(ROUND_S)
    assert names(document(running, overview)) == ["orders", "stock"]


def test_long_list_is_truncated(running: Running, overview: Overview) -> None:
    client = running.client()
    for number in range(LISTED_MAX + 1):
        client.acquire(f"lock {number}")
    shown = document(running, overview)
    assert (len(shown["objects"]), shown["is_cut"]) == (LISTED_MAX, True)


def test_opened_object_shows_holders_innermost_own_frame(running: Running, overview: Overview) -> None:
    client = running.client()
    client.acquire("orders")
    task = running.loop.create_task(overview.document(PageQuery(opened=("test", "orders"))))
    stack = ("/usr/lib/python3.13/subprocess.py:10", "/srv/shop.py:3", "/srv/main.py:9")
    client.write(StackReply(client.take(StackRequest).number, (stack,)))
    running.loop.until(task.done)
    (lock,) = json.loads(task.result())["objects"]
    (holder,) = lock["holders"]
    assert (lock["is_open"], holder["places"], holder["line"]) == (True, list(stack), "/srv/shop.py:3")


def test_silent_program_does_not_block_document(running: Running, overview: Overview) -> None:
    running.client().acquire("orders")
    (lock,) = document(running, overview, opened=("test", "orders"))["objects"]
    assert not lock["holders"][0].get("line")


def test_document_before_group_exists_raises_connection_error(forming: Running) -> None:
    overview = Overview(forming.daemon, forming.health)
    with pytest.raises(ConnectionError, match="in no group yet"):
        document(forming, overview)
    overview.close()


def test_backlog_behind_hung_block_is_reported_until_it_moves(running: Running, overview: Overview) -> None:
    client = running.client()
    jobs = client.attach("Queue", "jobs", 0, False)
    for _ in range(3):
        client.call(jobs, "put", True, b"item")
    client.call(jobs, "get_many", True, 1, 1, 2)
    for _ in range(30):
        running.loop.advance(0.5)
    (problem,) = document(running, overview)["worries"]
    assert "has 2 queued, and none was taken" in problem
    client.call(jobs, "get_many", True, 1, 1, 3)
    running.loop.advance(ROUND_S)
    assert document(running, overview)["worries"] == []


def test_nearly_used_quota_is_reported_to_its_namespace(start_daemon: Callable[..., Running]) -> None:
    running = start_daemon("--queued-mb-max", "1")
    client, overview = running.client(), Overview(running.daemon, running.health)
    for name, size in ("mails", 1000), ("pages", 450_000):
        client.call(client.attach("Queue", name, 0, False), "put", True, bytes(size))
    (problem,) = document(running, overview)["worries"]
    assert "queued_bytes_per_session_max" in problem
    assert "'pages', 'mails'" in problem
    assert document(running, overview, namespaces=("other",))["worries"] == []
    overview.close()


@pytest.mark.parametrize(
    ("answer_s", "is_healthy", "role"), [(0.5, True, "follower"), (2.9, True, "follower"), (2.9, False, "no answer")]
)
def test_slow_member_is_shown_as_being_asked_until_its_first_result(
    running: Running, overview: Overview, monkeypatch: pytest.MonkeyPatch, answer_s: float, is_healthy: bool, role: str
) -> None:
    status = running.health.status()
    own = str(running.daemon.options.address)

    async def ask(_: MemberClient, server: str, query_name: str, *__: object) -> object:
        if server == own:
            return {**status, "servers": [own, "far:1"], "ids": [1, 2]} if query_name == "status" else []
        await asyncio.sleep(answer_s)
        return {**status, "replica": 2, "role": "follower"} if is_healthy else None

    monkeypatch.setattr(MemberClient, "ask", ask)
    roles = []
    for _ in range(5):
        roles.append(document(running, overview)["members"][1]["role"])
        running.loop.advance(ROUND_S)
    assert roles[0] == "being asked"
    assert roles[2:] == [role] * 3


def test_member_that_is_known_to_be_silent_is_shown_so_while_it_is_being_asked(running: Running) -> None:
    own = running.health.status()
    own["servers"], own["ids"] = ["far:1"], [2]
    (member,) = page_overview.members(own, {}, silent={2: "far:1"}, awaited={"far:1"})
    assert member["role"] == "silent"


@pytest.mark.parametrize("part", ["", "idle", "no such name"])
def test_neither_idle_queues_nor_a_search_hide_a_warning(running: Running, overview: Overview, part: str) -> None:
    """The neglected queue is also smaller than many others, whose items are new."""
    client = running.client()
    for number in range(LISTED_MAX + 10):
        client.call(client.attach("Queue", f"idle {number}", 0, False), "get", True, tell=True)
    add_backlog(client, "neglected")
    client.acquire("stock")
    running.client().acquire("stock")
    wait(running, 15)
    for number in range(LISTED_MAX):
        client.call(client.attach("Queue", f"fresh {number}", 0, False), "put", True, bytes(1000))
    shown = document(running, overview, part=part)
    assert shown["worries"] == ["Queue 'neglected' of test has 1 queued and no consumers: check that its workers run"]
    assert [entry["name"] for entry in shown["stuck"]] == ["stock"]
    assert "1 waits for Lock 'stock'" in top_text(shown)
    listed = [entry["name"] for entry in shown["objects"]]
    assert all(part in name for name in listed)
    if not part:
        assert listed[:2] == ["stock", "neglected"]


def test_flood_of_one_problem_hides_no_other_kind(running: Running, overview: Overview) -> None:
    client = running.client()
    for number in range(PROBLEMS_MAX + 1):
        add_backlog(client, f"jobs {number}")
    add_backlog(client, "mails.failed")
    client.acquire("stock")
    running.client().acquire("stock")
    wait(running, 15)
    shown = document(running, overview)
    assert [entry["name"] for entry in shown["stuck"]] == ["stock"]
    assert any("'mails' of test has 1 failed item" in problem for problem in shown["worries"])
    assert shown["worries"][0] == f"More than {PROBLEMS_MAX} objects need attention, so not all are shown"
    assert document(running, overview, namespaces=("other",))["worries"] == []


def test_replica_of_an_earlier_release_is_not_asked_for_problems(
    running: Running, overview: Overview, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would ignore the selection, and list its busiest objects."""
    add_backlog(running.client(), "jobs.failed")
    own, ask_own = str(running.daemon.options.address), MemberClient.ask
    status = running.health.status() | {"servers": [own, "old:1"], "ids": [1, 2], "leader": 2}
    old = status | {"replica": 2, "machine_version": status["machine_version"] - 1}

    async def ask(members: MemberClient, server: str, query_name: str, *arguments: object) -> object:
        if query_name == "status":
            return status if server == own else old
        return await ask_own(members, server, query_name, *arguments) if server == own else []

    monkeypatch.setattr(MemberClient, "ask", ask)
    (problem,) = document(running, overview)["worries"]
    assert "has 1 failed item" in problem


def test_search_lists_an_exact_name_first(running: Running, overview: Overview) -> None:
    client = running.client()
    for number in random.Random(1).sample(range(1, 301), 300):
        client.acquire(f"order-{number}")
    client.acquire("Order-2")
    running.client().acquire("order-200")
    for part, first in ("order-2", "order-2"), (" Order-2 ", "Order-2"), ("ORDER-1", "order-1"):
        shown = document(running, overview, part=part)
        assert (shown["objects"][0]["name"], len(shown["objects"]), shown["is_cut"]) == (first, LISTED_MAX, True)


@pytest.mark.parametrize("do_other_lanes_move", [False, True])
def test_jobs_behind_a_hung_one_of_their_lane_are_reported(running, overview, do_other_lanes_move: bool) -> None:
    client = running.client()
    jobs = client.attach("Queue", "jobs", 0, False)
    wait(running, 2)
    for _ in range(21):
        put_in_lane(client, jobs, b"acme")
    client.call(jobs, "get_many", True, 1, 1, 2)
    wait(running, 125)
    if do_other_lanes_move:
        put_in_lane(client, jobs, b"other")
        client.call(jobs, "get_many", True, 1, 1, 3)
    client.call(jobs, "get_many", True, 1, 1, 4, tell=True)
    shown = document(running, overview)
    (problem,) = shown["worries"]
    cause = "They wait for earlier jobs of their lanes" if do_other_lanes_move else "none was taken for 2 min"
    assert problem.startswith("Queue 'jobs' of test has 20 queued, the oldest for 2 min")
    assert cause in problem
    (row,) = [line for line in top_text(shown).splitlines() if "(1 idle)" in line]
    assert row.split()[:4] == ["-", "-", "Queue", "jobs"]  # an idle worker does not count as waiting


def test_ages_after_a_restart_are_lower_bounds(running: Running, overview: Overview) -> None:
    client = running.client()
    jobs = add_backlog(client, "jobs")
    client.call(jobs, "put", True, b"item")
    client.call(jobs, "get_many", True, 1, 1, 2)
    running.daemon.core._ages = Ages()  # all that a restart loses
    wait(running, 3)
    shown = document(running, overview)
    assert (shown["worries"], shown["is_undecided"]) == ([], True)
    wait(running, 125)
    shown = document(running, overview)
    assert "the oldest for at least 2 min, and none was taken for at least 2 min." in shown["worries"][0]
    assert not shown["is_undecided"]


def test_events_say_since_when_they_are_known(running: Running, overview: Overview) -> None:
    running.health._record_event("election", "replica 1 leads")
    assert "SINCE THE START AT " in top_text(document(running, overview))
    running.daemon.core.shell.recovered_slot = 1
    running.loop.advance(ROUND_S)
    assert "SINCE THE RESTART AT " in top_text(document(running, overview))
    running.health._started_s -= 3600
    running.loop.advance(ROUND_S)
    assert "WITHIN THE LAST HOUR" in top_text(document(running, overview))
