# SPDX-License-Identifier: Apache-2.0
"""Asking the configured replicas, and choosing whose answer is shown."""

import pytest

from dthreading._client.settings import config
from dthreading.commands.common import CommandFailed
from dthreading.commands.queries import NoAnswer, ask_all, ask_one, best_answer, is_same_address, replicas_with_overview
from dthreading.errors import NotAuthenticated
from tests.dthreading.commands.harness import FIRST, FOURTH, LEADER, THIRD, status

pytestmark = pytest.mark.usefixtures("fake_group")


def membership():
    return [(answer["address"], answer["member"]) for answer in ask_all(config.current())]


def test_ask_all_adds_members_that_are_not_configured_and_lists_others_last():
    config.configure(servers=[FOURTH, THIRD])
    assert membership() == [(FIRST, True), (LEADER, True), (THIRD, True), (FOURTH, False)]


def test_ask_all_takes_members_from_latest_configuration(fake_group):
    fake_group.statuses[THIRD].update(epoch=2, servers=[LEADER, THIRD])
    assert membership() == [(LEADER, True), (THIRD, True), (FIRST, False)]


def test_ask_all_prefers_group_with_leader_to_larger_one(fake_group):
    for answer in fake_group.statuses.values():
        answer["leader"] = None
    fake_group.statuses[THIRD] = status(THIRD, cluster="g2", servers=[THIRD], leader=3)
    assert membership() == [(THIRD, True), (FIRST, False), (LEADER, False)]


def test_ask_all_tells_denied_from_unreachable(fake_group):
    del fake_group.statuses[FIRST]
    fake_group.statuses[THIRD] = NotAuthenticated("another secret")
    down, _, denied = ask_all(config.current())
    assert (down["error"], down["refused"]) == ("Connection refused", False)
    assert (denied["error"], denied["refused"]) == ("another secret", True)


def test_ask_one_raises_text_answer_as_reason(fake_group):
    fake_group.answer("sessions", "no such query")
    with pytest.raises(NoAnswer, match=f"{FIRST} did not answer: no such query"):
        ask_one(config.current(), FIRST, "sessions")


def test_best_answer_asks_leader_then_most_current_follower(fake_group, capsys):
    fake_group.statuses[THIRD]["applied"] += 1
    fake_group.answer("sessions", TimeoutError("timed out"), ["listed"])
    answer, listed = best_answer(config.current(), "sessions")
    assert (answer["address"], listed) == (THIRD, ["listed"])
    assert capsys.readouterr().err == f"{LEADER} did not answer: timed out\n"


def test_best_answer_prefers_members_to_the_leader_of_another_group(fake_group):
    config.configure(servers=[FIRST, LEADER, FOURTH])
    fake_group.statuses[FOURTH] = status(FOURTH, cluster="g2", servers=[FOURTH], leader=4, role="leader", applied=10**6)
    fake_group.answer("sessions", ["listed"])
    answer, _ = best_answer(config.current(), "sessions")
    assert answer["address"] == LEADER


def test_best_answer_fails_with_each_reason_if_nobody_answers(fake_group, capsys):
    fake_group.statuses.clear()
    with pytest.raises(CommandFailed, match="no replica answered"):
        best_answer(config.current(), "sessions")
    assert capsys.readouterr().err.count("Connection refused") == 3


def test_replicas_with_overview_leaves_out_those_in_no_group(fake_group):
    fake_group.statuses[FIRST]["cluster"] = fake_group.statuses[LEADER]["cluster"] = ""
    assert [answer["address"] for answer in replicas_with_overview(config.current())] == [THIRD]
    fake_group.statuses[THIRD]["cluster"] = ""
    with pytest.raises(CommandFailed, match="in no group yet"):
        replicas_with_overview(config.current())


def test_is_same_compares_resolved_addresses():
    assert is_same_address("localhost:1", "127.0.0.1:1")
    assert not is_same_address("localhost:1", "127.0.0.1:2")
    assert not is_same_address("localhost:x", "127.0.0.1:1")
