# SPDX-License-Identifier: Apache-2.0
"""The roster of members and learners, which assigns replica ids."""

import random

import pytest

from replicas.machine.core import Machine
from replicas.machine.log_commands import Admit
from replicas.machine.roster import LEARNERS_MAX, Roster
from replicas.paxos.values import Configuration, Member
from tests.replicas.machine.harness import new_machine


def test_roster_assigns_unique_ids_and_survives_snapshot() -> None:
    machine = Machine(Configuration("c", 1, (Member(1, "a", b"1"), Member(2, "b", b"2")), b""))
    roster = machine.roster
    roster.admit(Admit("x", b"x", 0, False))
    roster.admit(Admit("x", b"x", 2, False))
    assert roster.learners[3].replaces == 2
    assert Machine.restore([machine.dump()]).roster.learners == roster.learners
    roster.admit(Admit("x", b"made anew", 0, True))
    assert list(roster.learners) == [4], "a new directory is a new replica"
    roster.dismiss(4)
    roster.dismiss(4)
    assert [replica for replica in range(8) if roster.has_left(replica)] == [3, 4]
    assert roster.gone == {3: "x", 4: "x"}
    roster.admit(Admit("y", b"y", 0, False))
    roster.configure(Configuration("c", 2, (Member(2, "b", b"2"), Member(5, "y", b"y")), b""))
    assert list(roster.unasked) == [5]
    copy = Machine.restore([machine.dump()])
    assert copy.roster.dump() == roster.dump()
    assert copy.dump() == machine.dump()
    roster.admit(Admit("y", b"y", 0, True))
    assert not roster.unasked
    for number in range(2 * LEARNERS_MAX):
        roster.admit(Admit(f"n{number}", b"n%d" % number, 0, True))
    assert len(roster.learners) == LEARNERS_MAX
    assert roster.top == 5 + LEARNERS_MAX
    assert Roster().find(b"nobody") == 0


@pytest.mark.parametrize("seed", range(6))
def test_roster_never_reuses_id_under_random_changes(seed: int) -> None:
    """A reused id would let two replicas vote as one."""
    chance = random.Random(seed)
    roster = Roster(Configuration("c", 1, (Member(1, "a", b"1"), Member(2, "b", b"2")), b""))
    owners: dict[int, bytes] = {}
    named: set[int] = set()
    for step in range(300):
        match chance.randrange(6):
            case 0:
                roster.dismiss(chance.randrange(1, roster.top + 2))
            case 1:
                promoted = [Member(*learner[:3]) for learner in roster.learners.values() if chance.random() < 0.3]
                stay = [member for member in roster.members.values() if chance.random() < 0.9]
                members = (*(stay or roster.members.values()), *promoted)[-7:]
                roster.configure(Configuration("c", step + 2, tuple(members), b""))
            case 2:
                copy = Roster()
                copy.load(*roster.dump())
                roster = copy
            case _:
                directory = chance.randrange(60)
                replaces = chance.choice([0, *roster.members])
                asked = chance.random() < 0.5
                roster.admit(Admit(f"{directory % 10}", b"%d" % directory, replaces, asked))
                replica = roster.find(b"%d" % directory)
                if asked and (replica in roster.learners or not replaces):
                    named.add(replica)
        known = {one.id: one.incarnation for one in (*roster.members.values(), *roster.learners.values())}
        for replica, directory in known.items():
            assert owners.setdefault(replica, directory) == directory
            assert roster.find(directory) == replica
        assert {one.id for one in roster.learners.values() if one.asked} == named & roster.learners.keys()
        assert roster.unasked.keys() == roster.members.keys() - named - {1, 2}, (
            "a replica that an operator has named stays named"
        )
        left = {replica for replica in range(roster.top + 9) if roster.has_left(replica)}
        assert left == owners.keys() - known.keys()
    assert len(owners) > 30


def test_latest_addresses_of_former_replicas_survive_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicas.machine.roster.GONE_MAX", 2)
    machine = new_machine()
    for replica, address in enumerate("abc", 1):
        machine.roster.admit(Admit(address, address.encode(), 0, False))
        machine.roster.dismiss(replica)
    assert Machine.restore([machine.dump()]).roster.gone == {2: "b", 3: "c"}


def test_each_change_is_counted_for_observers() -> None:
    roster, counts = Roster(), []
    for change in (
        lambda: roster.configure(Configuration("c", 1, (Member(1, "a", b"1"),), b"")),
        lambda: roster.admit(Admit("b", b"2", 0, False)),
        lambda: roster.dismiss(2),
    ):
        change()
        counts.append(roster.changes)
    assert counts == [1, 2, 3]
