# SPDX-License-Identifier: Apache-2.0
"""A wrong query is the operator's mistake, and an exception in a report is a bug."""

from itertools import product
from unittest.mock import Mock

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire.messages import Query
from replicas.machine.reports import inspection
from tests.replicas.replica.harness import Group

OPERATOR = 7

FULL_QUERIES = {
    "locks": ("x", 5, ("shop",)),
    "endangered": (5, ("shop",)),
    "sessions": (1,),
    "holds": (1,),
    "contents": ("shop", "x", 5, (b"key", 0), 1),
}


@pytest.mark.parametrize(("name", "arguments"), FULL_QUERIES.items())
def test_query_is_answered_or_refused_whatever_its_arguments(name: str, arguments: tuple[object, ...]) -> None:
    replica = Group().replicas[1]
    odd_values = (None, -1, 2**63, 1.5, "a", b"a", {1: 2}, (), (None,))
    variants = [arguments[:count] for count in range(len(arguments))] + [(*arguments, None)]
    variants += [(*arguments[:i], odd, *arguments[i + 1 :]) for i, odd in product(range(len(arguments)), odd_values)]
    answered = []
    for variant in arguments, *variants:
        try:
            replica.on_client_message(OPERATOR, Query(1, name, variant), b"")
        except ProtocolError:
            continue
        output = replica.take()
        assert not output.faults
        assert [connection for connection, _ in output.to_clients] == [OPERATOR]
        answered.append(variant)
    assert arguments in answered
    assert (None, *arguments[1:]) not in answered


def test_unknown_query_is_refused() -> None:
    with pytest.raises(ProtocolError, match="no query 'lock' with 0 arguments"):
        Group().replicas[1].on_client_message(OPERATOR, Query(1, "lock", ()), b"")


@pytest.mark.parametrize("bug", [KeyError(), TypeError(), ZeroDivisionError()], ids=repr)
def test_bug_in_report_is_a_fault_and_ends_the_connection(bug: Exception, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(inspection.QUERIES, "sessions", Mock(side_effect=bug))
    replica = Group().replicas[1]
    replica.on_client_message(OPERATOR, Query(1, "sessions", ()), b"")
    output = replica.take()
    assert [fault.__cause__ for fault in output.faults] == [bug]
    assert output.disconnect == [(OPERATOR, "the query 'sessions' has failed after an internal error")]
