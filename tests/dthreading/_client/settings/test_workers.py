# SPDX-License-Identifier: Apache-2.0
"""Workers of Dask, Ray, Spark and joblib: their copies of modules, and their driver's project."""

import sys

import pytest

from dthreading._client.settings import projects
from tests.dthreading._client.settings.process_tree import set_ancestry

WORKER = "/venv/lib/site-packages/distributed/cli/dask_worker.py"


@pytest.fixture
def project(tmp_path):
    (tmp_path / "src").mkdir()
    for name in ("pyproject.toml", "src/store.py"):
        (tmp_path / name).touch()
    return tmp_path.resolve()


@pytest.mark.parametrize(
    "folder",
    [
        "/tmp/dask-scratch-space/worker-a1",
        "/tmp/dask-worker-space-1000/scheduler-a1/code.zip",
        "/tmp/ray/session/runtime_resources/working_dir_files/_ray_pkg_1",
        "/tmp/spark-1/userFiles-2/code.egg",
    ],
)
def test_copied_as_returns_path_below_folder_of_copies(folder):
    assert projects.copied_as(f"{folder}/shop/store.py") == "shop/store.py"


@pytest.mark.parametrize("file", ["/home/ada/shop/store.py", "/home/ada/dask-jobs/worker-1/store.py"])
def test_copied_as_ignores_other_files(file):
    assert projects.copied_as(file) is None


def test_original_of_searches_src_folder(project):
    assert projects.original_of("store.py", str(project)) == f"{project}/src/store.py"
    assert projects.original_of("missing.py", str(project)) is None


@pytest.mark.parametrize("folder", ["dask-scratch-space/worker-a1", "site-packages"])
def test_original_of_skips_copies_and_installed_files(project, monkeypatch, folder):
    (project / folder).mkdir(parents=True)
    (project / folder / "store.py").touch()
    monkeypatch.setattr(sys, "path", [str(project / folder), *sys.path])
    assert projects.original_of("store.py", str(project)) == f"{project}/src/store.py"


def test_drivers_project_skips_shells_and_other_workers(project, monkeypatch):
    between = "python -m distributed.cli.dask_worker", "sh -c start"
    set_ancestry(monkeypatch, projects, "python", *between, f"python {project}/src/store.py")
    assert projects.drivers_project(WORKER) == str(project)
    assert projects.drivers_project("/home/ada/app.py") is None


@pytest.mark.parametrize("parent", ["bash", "python /venv/lib/site-packages/tool/main.py"])
def test_worker_of_shell_or_installed_program_has_no_driver(monkeypatch, parent):
    set_ancestry(monkeypatch, projects, "python", parent)
    assert projects.drivers_project(WORKER) is None
