# SPDX-License-Identifier: Apache-2.0
"""`Replica.take`, `due`, `wants_iteration` and `wake_ms` agree on the kinds of work that a replica may have left.

Each has its own list of conditions, since a shared one would cost calls in each iteration. These tests compare the
lists, so that new work cannot be added to one and forgotten in another. That the conditions are right is checked by
`Group.take` of the harness, and by the simulation of a quiet group.
"""

import ast
import inspect
import textwrap
from collections.abc import Iterator

from replicas.replica.core import Replica

NOT_IN_DUE = {
    "leader.rounds.to_inform": "it causes no output of its own before the commands that set it are chosen",
    "shell.is_snapshot_disk_behind": "it only guards `_snapshots.busy`",
    "context.leadership": "it only guards `context.leadership.due`",
    "context.leadership.due": "it is set when consensus has output, and served in the same `take`",
    "_reads.wants_iteration": "it causes output only while `_reads.backlog.queues` are left",
    "_epoch": "it changes when consensus has output",
    "paxos.leads": "it only guards `_router.forwarding.unsent`",
    "paxos.leader": "it only guards `_router.forwarding.unsent`",
    "paxos.configuration.epoch": "it changes when consensus has output",
}
"""The conditions of `take` that `due` need not check, with the reason."""

NEEDS_NO_WAKE_UP = {
    "applier.may_postpone": "it only guards `applier.chosen`",
    "_router.forwarding.unsent": "one `take` sends all, or they wait for a message from a leader",
    "_queries.delayed.waiting": "they wait for an entry, which a message or a sync brings",
    "_reads.backlog.queues": "they wait for room or for an entry, unless `_reads.wants_iteration` is set",
    "known_peers.is_outdated": "one `take` refreshes them",
    "paxos.due": "one `take` empties consensus, whose timers are in `paxos.wake_ms`",
    "context.output.is_empty": "one `take` empties it",
}
"""The conditions of `due` that neither `wants_iteration` nor `wake_ms` need check, with the reason."""

LOCAL_NAMES = ("paxos.", "context.", "leader.", "applier.")
"""The local variables by which those methods refer to parts of the replica."""


def paths_in(node: ast.AST) -> Iterator[str]:
    """Yields the longest chains of attributes that begin at the replica, such as `_snapshots.busy`."""
    if isinstance(node, ast.Attribute) and ast.unparse(node).startswith(("self.", *LOCAL_NAMES)):
        path = ast.unparse(node).removeprefix("self.")
        yield path.removeprefix("_") if path.startswith(("_context.", "_leader.")) else path
    else:
        for child in ast.iter_child_nodes(node):
            yield from paths_in(child)


def conditions_of(name: str) -> set[str]:
    """What the outermost `if` and `return` statements of that method or property read."""
    member = vars(Replica)[name]
    source = inspect.getsource(member.fget if isinstance(member, property) else member)
    (function,) = ast.parse(textwrap.dedent(source)).body
    assert isinstance(function, ast.FunctionDef)
    tests = [statement.test for statement in function.body if isinstance(statement, ast.If)]
    results = [statement for statement in function.body if isinstance(statement, ast.Return)]
    return {path for node in (*tests, *results) for path in paths_in(node)}


def test_due_checks_all_work_that_take_does() -> None:
    assert conditions_of("take") - conditions_of("due") == set(NOT_IN_DUE)


def test_due_checks_only_work_that_take_does() -> None:
    """Otherwise it would stay true, and the shell would never skip `take`."""
    always_taken = {"paxos.due", "context.output.is_empty"}
    checked_by_late_answers = {"context.now_ms", "applier.late_answers.until_ms"}
    assert conditions_of("due") - conditions_of("take") == always_taken | checked_by_late_answers


def test_replica_asks_to_be_woken_for_all_work_that_may_be_left_after_take() -> None:
    work = conditions_of("due") - {"context.machine", "context.now_ms", "applier.late_answers.until_ms"}
    assert work - conditions_of("wants_iteration") - conditions_of("wake_ms") == set(NEEDS_NO_WAKE_UP)


def test_replica_wants_an_iteration_only_for_work_that_take_does() -> None:
    """Otherwise the shell would spin. Commands that are held back wait for `wake_ms` instead."""
    assert conditions_of("wants_iteration") - conditions_of("take") == {"leader.rounds.is_holding"}
    assert "leader.rounds.is_holding" in conditions_of("wake_ms")
