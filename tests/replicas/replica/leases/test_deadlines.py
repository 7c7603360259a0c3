# SPDX-License-Identifier: Apache-2.0
"""Lease deadlines: a lease expires when it runs out, never earlier, and never because the leader was paused."""

from hypothesis import given
from hypothesis import strategies as st

from replicas.replica.leases.leader_tasks import Leases
from tests.histories import histories

ALL = 1000


def test_lease_expires_once_at_its_deadline() -> None:
    leases: Leases[int] = Leases()
    leases.renew(1, heard_ms=0, term_ms=100)
    assert leases.pop_due(99, ALL) == []
    assert leases.pop_due(100, ALL) == [1]
    assert leases.pop_due(1000, ALL) == []
    assert leases.left_ms(1, 1000) is None


def test_renew_never_shortens_deadline() -> None:
    leases: Leases[int] = Leases()
    leases.renew(1, heard_ms=50, term_ms=100)
    leases.renew(1, heard_ms=0, term_ms=100)
    assert leases.pop_due(149, ALL) == []
    assert leases.pop_due(150, ALL) == [1]


def test_extend_all_postpones_existing_deadlines() -> None:
    """A paused leader could not hear keepalives, so every deadline moves by the length of the pause."""
    leases: Leases[int] = Leases()
    leases.renew(1, heard_ms=0, term_ms=100)
    leases.extend_all(1000)
    assert leases.pop_due(1099, ALL) == []
    leases.renew(2, heard_ms=1099, term_ms=100)
    assert leases.pop_due(1100, ALL) == [1]
    assert leases.left_ms(2, 1100) == 99
    assert leases.pop_due(1199, ALL) == [2]


def test_dropped_lease_does_not_hide_new_shorter_one() -> None:
    leases: Leases[str] = Leases()
    leases.renew("a", heard_ms=0, term_ms=1000)
    leases.drop("a")
    leases.renew("a", heard_ms=0, term_ms=10)
    assert leases.pop_due(10, ALL) == ["a"]
    assert leases.pop_due(5000, ALL) == []


@given(
    histories(st.tuples(st.integers(0, 5), st.integers(0, 50), st.integers(1, 60), st.sampled_from("rdsq")), 80),
)
def test_leases_match_dict_model(steps: list[tuple[int, int, int, str]]) -> None:
    leases: Leases[int] = Leases()
    plain: dict[int, int] = {}
    now = slept = 0
    for key, advance, term, what in steps:
        now += advance
        if what == "r":
            leases.renew(key, now, term)
            plain[key] = max(plain.get(key, 0), now - slept + term)
        elif what == "d":
            leases.drop(key)
            plain.pop(key, None)
        elif what == "s":
            leases.extend_all(advance)
            slept += advance
        else:
            due = {other for other, deadline in plain.items() if deadline <= now - slept}
            most = 1 + term % 4
            found = leases.pop_due(now, most)
            assert set(found) <= due
            assert len(found) == len(set(found)) == min(most, len(due))
            for other in found:
                del plain[other]
        assert leases._deadlines.keys() == plain.keys()


def test_renewed_lease_expires_at_its_new_deadline() -> None:
    leases: Leases[int] = Leases()
    for heard_ms in 0, 50:
        leases.renew(1, heard_ms, term_ms=100)
    assert [leases.pop_due(now_ms, ALL) for now_ms in (100, 150)] == [[], [1]]
