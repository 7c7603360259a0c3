# SPDX-License-Identifier: Apache-2.0
"""Finding a named object in the project that version 0.2.0 chose. Real old replicas are in tests/system/released."""

import pytest

from dthreading._client.proxies import former_projects
from dthreading._client.proxies.former_projects import namespace_of
from dthreading._client.session.calls import Target
from dthreading._system.modules import project_root
from dthreading.wire.messages import Lifetime

OLD = {"machine_version": 3}


@pytest.fixture
def jobs(tmp_path, monkeypatch):
    """A queue of a project that only `manage.py` marks, with two folders that were projects of their own."""
    monkeypatch.setattr(project_root, "marked", lambda *_, **__: None)  # tmp_path may be inside a repository
    (tmp_path / "manage.py").touch()
    for folder in ("web", "cron"):
        (tmp_path / folder).mkdir()
    yield Target(str(tmp_path), "jobs", "Queue", (), Lifetime.NAMED)
    former_projects._has_old_replica.cache_clear()


def listed_in(target, *folders, kind="Queue"):
    return [{"namespace": target.namespace + folder, "name": target.name, "kind": kind} for folder in folders]


@pytest.mark.parametrize(
    ("folders", "kind", "expected"),
    [
        (["/web"], "Queue", "/web"),
        (["/web", "/cron"], "Queue", ""),
        (["/web", ""], "Queue", ""),
        (["-other"], "Queue", ""),
        (["/web"], "Lock", ""),
    ],
    ids=["one", "ambiguous", "already in project", "other project", "other kind"],
)
def test_former_project_is_used_only_if_it_has_the_only_match(answer_queries, jobs, folders, kind, expected):
    answer_queries(former_projects, status=OLD, locks=listed_in(jobs, *folders, kind=kind))
    assert namespace_of(jobs) == jobs.namespace + expected


@pytest.mark.parametrize("status", [{"machine_version": 4}, FileNotFoundError()])
def test_current_or_absent_replica_is_asked_only_once(answer_queries, jobs, status):
    queries = answer_queries(former_projects, status=status)
    assert namespace_of(jobs) == namespace_of(jobs) == jobs.namespace
    assert queries == ["status"]


def test_version_is_checked_again_after_old_replica_has_ended(answer_queries, jobs):
    queries = answer_queries(former_projects, status=OLD, locks=ConnectionRefusedError())
    assert namespace_of(jobs) == namespace_of(jobs) == jobs.namespace
    assert queries.count("status") == 2


def test_configured_group_is_not_asked(answer_queries, configure, jobs):
    queries = answer_queries(former_projects)
    configure(servers=("replica:1",))
    assert (namespace_of(jobs), queries) == (jobs.namespace, [])
