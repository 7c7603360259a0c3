# SPDX-License-Identifier: Apache-2.0
"""One name in several projects of the embedded group: who is warned, and which objects move."""

import pytest

from dthreading.wire.messages import Attach, Lifetime
from replicas.daemon.embedded.projects import Projects
from tests.replicas.machine.harness import Bench


def wanted(client, project):
    return Attach(client.id, 9, str(project), "jobs", "Queue", (0, False), Lifetime.NAMED, True)


def attach(client, project):
    return client.attach("Queue", "jobs", 0, False, namespace=str(project))


def test_both_projects_are_warned_once():
    bench = Bench()
    projects, first, idle, second = Projects(bench.machine), bench.open(), bench.open(), bench.open()
    attach(first, "/one")
    idle.attach("Lock", "other", namespace="/one")
    assert projects.warnings(wanted(idle, "/one")) == []
    assert [session for session, _ in projects.warnings(wanted(second, "/two"))] == [second.id, first.id]
    assert projects.warnings(wanted(second, "/two")) == projects.recheck() == []


def test_simultaneous_attachments_are_warned_at_the_recheck():
    bench = Bench()
    projects, first, second = Projects(bench.machine), bench.open(), bench.open()
    assert projects.warnings(wanted(first, "/one")) == projects.warnings(wanted(second, "/two")) == []
    attach(first, "/one")
    attach(second, "/two")
    assert [session for session, _ in projects.recheck()] == [first.id, second.id]


@pytest.mark.parametrize("other", ["chosen", "/one (test run 1.2)"])
def test_chosen_namespaces_and_test_runs_cause_no_warning(other):
    bench = Bench()
    attach(bench.open(), other)
    assert Projects(bench.machine).warnings(wanted(bench.open(), "/two")) == []
