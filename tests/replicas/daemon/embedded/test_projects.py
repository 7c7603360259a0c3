# SPDX-License-Identifier: Apache-2.0
"""One name in several projects of the embedded group: who is refused."""

import shutil

import pytest

from dthreading.wire.messages import Attach, Lifetime
from replicas.daemon.embedded.projects import Projects
from tests.replicas.machine.harness import Bench


@pytest.fixture
def bench():
    return Bench()


@pytest.fixture
def projects(bench):
    return Projects(bench.machine, has_ended=lambda _: False)


@pytest.fixture
def folder(tmp_path):
    """Makes a project's folder. It gets a mark, unless its name ends with a question mark."""

    def make(name):
        path = tmp_path / name.removesuffix("?")
        path.mkdir(parents=True, exist_ok=True)
        if not name.endswith("?"):
            (path / "pyproject.toml").touch()
        return str(path)

    return make


def wanted(client, project):
    return Attach(client.id, 9, str(project), "jobs", "Queue", (0, False), Lifetime.NAMED, True)


def attach(client, project):
    return client.attach("Queue", "jobs", 0, False, namespace=str(project))


def leave_job(bench, project):
    """Leaves an item in the project's queue, which no session uses any more."""
    client = bench.open()
    attach(client, project).put(False, b"job")
    client.close()


@pytest.mark.parametrize(
    ("old", "new", "if_in_use", "if_left"),
    [
        ("shop?", "blog?", True, True),
        ("shop", "blog?", True, True),
        ("shop?", "blog", True, True),
        ("shop", "blog", False, False),
        ("shop-1", "shop-2", True, True),
        ("shop-1.9", "shop-1.10.1", True, True),
        ("shop-1", "blog-2", False, False),
        ("shop-3fa9c1e", "shop-b71d0ce", True, True),
        ("shop-3FA9C1E", "shop-1234567", True, True),
        ("shop-1.2-5-g3fa9c1e", "shop-1.3-1-gb71d0ce", True, True),
        ("shop-1.2.3fa9c1e", "shop-1.2.b71d0ce", True, True),
        ("shop-3fa9c1e", "blog-b71d0ce", False, False),
        ("decade", "facade", False, False),
        ("a/shop-1", "b/shop-2", False, False),
        ("a/shop?", "b/shop?", True, False),
        ("shop-1/app", "shop-2/app", True, False),
        ("releases/3f9a", "releases/b72e", True, True),
        ("releases/1/src/app", "releases/2/src/app", True, True),
        ("releases/1/app", "releases/2/tools", False, False),
        ("blog/releases/1/app", "shop/releases/2/app", False, False),
        ("code/blog/app", "code/shop/app", False, False),
    ],
)
def test_later_folder_is_refused_if_both_may_be_one_program(bench, projects, folder, old, new, if_in_use, if_left):
    old, new = folder(old), folder(new)
    leave_job(bench, old)
    user = bench.open()
    attach(user, old)
    assert (f"set DTHREADING_NAMESPACE={old} for both" in str(projects.admit(wanted(bench.open(), new)))) == if_in_use
    user.close()
    later = Projects(bench.machine, has_ended=lambda _: False)
    assert (f"set DTHREADING_NAMESPACE={old} for all" in str(later.admit(wanted(bench.open(), new)))) == if_left


def lock_in(client, project):
    return Attach(client.id, 9, project, "only", "Lock", (), Lifetime.NAMED, True)


@pytest.mark.parametrize(("old", "new"), [("releases/1", "releases/2"), ("a/shop?", "b/shop?")])
def test_lock_that_is_held_without_a_handle_is_in_use(bench, projects, folder, old, new):
    old, new = folder(old), folder(new)
    lock = bench.open().attach("Lock", "only", namespace=old)
    lock.acquire(False, 1)
    lock.detach()
    assert f"is in use in the folder {old}" in projects.admit(lock_in(bench.open(), new))


def test_folder_that_holds_the_lock_without_a_handle_is_not_refused(bench, projects, folder):
    lock = bench.open().attach("Lock", "only", namespace=folder("releases/1"))
    lock.acquire(False, 1)
    lock.detach()
    bench.open().attach("Lock", "only", namespace=folder("releases/2"))
    assert projects.admit(lock_in(bench.open(), folder("releases/1"))) is None


def test_hold_of_a_program_that_has_ended_is_no_data(bench, folder):
    bench.open().attach("Lock", "only", namespace=folder("releases/1")).acquire(False, 1)
    projects = Projects(bench.machine, has_ended=lambda _: True)
    assert projects.admit(lock_in(bench.open(), folder("releases/2"))) is None


def test_event_that_is_set_is_data(bench, projects, folder):
    client = bench.open()
    client.attach("Event", "migrated", namespace=folder("releases/1")).set()
    client.close()
    event = Attach(bench.open().id, 9, folder("releases/2"), "migrated", "Event", (), Lifetime.NAMED, True)
    assert "Event 'migrated' has data" in projects.admit(event)


def test_second_of_two_attachments_that_arrive_together_is_refused(bench, projects, folder):
    first, second = bench.open(), bench.open()
    assert projects.admit(wanted(first, folder("one?"))) is None
    projects.forget_applied()
    assert "in use" in projects.admit(wanted(second, folder("two?")))
    assert projects.admit(wanted(first, folder("one?"))) is None  # it is resent
    first.close()
    projects.forget_applied()
    assert not projects._admitted
    assert projects.admit(wanted(second, folder("two?"))) is None


def test_folder_that_uses_the_name_already_is_not_refused(bench, projects, folder):
    for name in "one?", "two?":
        attach(bench.open(), folder(name))
    assert projects.admit(wanted(bench.open(), folder("one?"))) is None


def test_program_that_has_ended_does_not_use_its_name(bench, folder):
    attach(bench.open(), folder("one?"))
    assert Projects(bench.machine, has_ended=lambda _: True).admit(wanted(bench.open(), folder("two?"))) is None


@pytest.mark.parametrize("other", ["chosen", "/one (test run 1.2)"])
def test_chosen_namespaces_and_test_runs_cause_no_refusal(bench, projects, folder, other):
    attach(bench.open(), other)
    assert projects.admit(wanted(bench.open(), folder("two?"))) is None


def test_program_that_has_chosen_a_path_as_its_namespace_is_not_refused(bench, projects, folder):
    attach(bench.open(), folder("tenant-1"))
    assert projects.admit(wanted(bench.open(), "/tenants/2")) is None
    chooser = bench.open()
    bench.machine.sessions[chooser.id].namespace = folder("tenant-2")
    assert projects.admit(wanted(chooser, folder("tenant-2"))) is None


def test_refusal_names_the_latest_release_with_data_even_if_its_folder_is_gone(bench, projects, folder):
    leave_job(bench, folder("releases/9"))
    leave_job(bench, latest := folder("releases/10"))
    shutil.rmtree(latest)
    assert f"set DTHREADING_NAMESPACE={latest} " in projects.admit(wanted(bench.open(), folder("releases/11")))


def test_queue_that_exists_already_is_not_refused_for_data_of_a_sibling(bench, projects, folder):
    leave_job(bench, folder("releases/1"))
    leave_job(bench, folder("releases/2"))
    assert projects.admit(wanted(bench.open(), folder("releases/2"))) is None


def test_unnamed_object_of_another_project_causes_no_refusal(bench, projects, folder):
    bench.open().attach("Queue", "jobs", 0, False, namespace=folder("one?"), lifetime=Lifetime.AUTOMATIC)
    assert projects.admit(wanted(bench.open(), folder("two?"))) is None
