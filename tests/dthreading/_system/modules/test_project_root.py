# SPDX-License-Identifier: Apache-2.0
"""The project of a file that is deployed without its repository."""

import functools
import os

import pytest

from dthreading._system.modules import project_root
from dthreading._system.modules.project_root import project_of, project_of_folder
from tests.client_files import write


@pytest.mark.parametrize(
    ("marks", "project"),
    [
        (["site/manage.py"], "site"),
        (["site/requirements.txt"], "site"),
        (["requirements.txt", "site/requirements.txt"], "site"),
        (["site/requirements.txt", "site/shop/requirements.txt"], "site"),
        (["site/manage.py", "site/__init__.py"], "."),
        (["site/manage.py", ".git"], "."),
    ],
)
def test_views_and_commands_have_one_project(tmp_path, marks, project):
    files = "site/shop/__init__.py", "site/shop/management/commands/nightly.py"
    for file in *marks, *files:
        write(tmp_path / file, "")
    assert {project_of(str(tmp_path / file)) for file in files} == {str(tmp_path / project)}
    assert project_of_folder(str(tmp_path / "site/shop")) == str(tmp_path / project)


def test_requirements_in_the_home_folder_mark_no_project(tmp_path, monkeypatch):
    monkeypatch.setattr(project_root, "_home", functools.cache(project_root._home.__wrapped__))
    monkeypatch.setenv("HOME", str(tmp_path))
    for file in "requirements.txt", "one/job.py":
        write(tmp_path / file, "")
    assert project_of(str(tmp_path / "one/job.py")) == str(tmp_path / "one")
    monkeypatch.setenv("HOME", "/elsewhere")
    assert project_of(str(tmp_path / "one/job.py")) == str(tmp_path / "one")


def test_search_above_packages_stops_at_root(tmp_path, monkeypatch):
    """A package may be copied to the root of a container."""
    checked = []

    def exists(path):
        assert checked.count(path) < 10, "the search does not end"
        checked.append(path)
        return path.endswith("__init__.py")

    with monkeypatch.context() as patch:
        patch.setattr(os.path, "exists", exists)
        project = project_of(str(tmp_path / "app.py"))
    assert project == tmp_path.anchor
