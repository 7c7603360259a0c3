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


def leave_job(bench, project, name="jobs"):
    """Leaves an item in the project's queue, which no session uses any more."""
    client = bench.open()
    client.attach("Queue", name, 0, False, namespace=project).put(False, b"job")
    client.close()


def test_new_queue_is_warned_once_of_the_latest_sibling_with_data():
    bench = Bench()
    for release in ("9", "10"):
        leave_job(bench, f"/releases/{release}")
        leave_job(bench, f"/releases/{release}", "mails")
    projects, new = Projects(bench.machine), bench.open()
    [(session, text)] = projects.warnings(wanted(new, "/releases/11"))
    assert session == new.id
    assert "set DTHREADING_NAMESPACE=/releases/10 " in text
    assert projects.warnings(wanted(new, "/releases/11")) == projects.recheck() == []
    assert (
        projects.warnings(Attach(new.id, 10, "/releases/11", "mails", "Queue", (0, False), Lifetime.NAMED, True)) == []
    )


@pytest.mark.parametrize("other", ["/elsewhere/1", "/releases/1/tools", "/releases"])
def test_data_of_a_project_that_is_no_sibling_causes_no_warning(other):
    bench = Bench()
    leave_job(bench, other)
    assert Projects(bench.machine).warnings(wanted(bench.open(), "/releases/2")) == []


@pytest.mark.parametrize(
    ("old", "new", "is_warned"),
    [
        ("/shop/releases/1/src/app", "/shop/releases/2/src/app", True),
        ("/shop/releases/1/app", "/shop/releases/2/tools", False),
        ("/blog/releases/1/app", "/shop/releases/2/app", False),
        ("/code/blog/app", "/code/shop/app", False),
    ],
)
def test_project_inside_a_release_is_warned_of_the_same_folder_in_another(old, new, is_warned):
    bench = Bench()
    leave_job(bench, old)
    warnings = Projects(bench.machine).warnings(wanted(bench.open(), new))
    assert [f"DTHREADING_NAMESPACE={old} " in text for _, text in warnings] == [True] * is_warned


def test_queue_that_exists_already_is_not_warned_of_a_sibling():
    bench = Bench()
    leave_job(bench, "/releases/1")
    leave_job(bench, "/releases/2")
    assert Projects(bench.machine).warnings(wanted(bench.open(), "/releases/2")) == []


def test_sibling_that_is_running_gives_only_the_warning_of_a_clash():
    bench = Bench()
    leave_job(bench, "/releases/1")
    attach(bench.open(), "/releases/1")
    projects, new = Projects(bench.machine), bench.open()
    assert ["in use in two" in text for _, text in projects.warnings(wanted(new, "/releases/2"))] == [True, True]
    assert projects.warnings(wanted(new, "/releases/2")) == []


def test_unnamed_object_of_another_project_causes_no_warning():
    bench = Bench()
    bench.open().attach("Queue", "jobs", 0, False, namespace="/one", lifetime=Lifetime.AUTOMATIC)
    assert Projects(bench.machine).warnings(wanted(bench.open(), "/two")) == []
