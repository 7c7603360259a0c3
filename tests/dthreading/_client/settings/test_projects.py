# SPDX-License-Identifier: Apache-2.0
"""Which project a file belongs to, where paths are odd. (Who shares what by it is asked of programs: tests/system.)"""

import os
import subprocess
import sys
import zipfile

import pytest

from dthreading._client.settings import runner_process as test_runs
from dthreading._client.settings.projects import Place, place_of
from dthreading._system.modules.project_root import is_installed, project_of
from dthreading.wire.limits import NAME_BYTES_MAX

pytestmark = pytest.mark.usefixtures("_quiet_names")


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """A project, in the middle of nowhere. That these are tests is not to be seen."""
    monkeypatch.setattr(test_runs, "_known", [""])
    (tmp_path / "pyproject.toml").touch()
    return tmp_path.resolve()


def test_a_folder_whose_name_is_no_text(folder):
    place = Place(str(folder / os.fsdecode(b"caf\xe9") / "till.py"))
    assert place.namespace(named=False) == rf"{folder}/caf\udce9/till.py"
    assert place.module == "till"


def test_paths_that_are_too_long_for_names_stay_apart(folder):
    deep = "/".join(["deep" * 20] * 20)
    spaces = {Place(str(folder / start / deep / "till.py")).namespace(named=False) for start in ("one", "two")}
    assert len(spaces) == 2
    assert all(len(space.encode()) == NAME_BYTES_MAX and space.endswith("deep/till.py") for space in spaces)


def test_a_module_in_an_archive(folder):
    """It is named below the archive, and belongs to the project that the archive lies in."""
    archive = folder / "tools" / "till.pyz"
    archive.parent.mkdir()
    with zipfile.ZipFile(archive, "w") as file:
        file.writestr("till.py", "")
    assert project_of(f"{archive}/till.py") == str(folder)


@pytest.mark.parametrize(
    ("file", "module"),
    [("shop/__init__.py", "shop"), ("shop/till/count.py", "shop.till.count"), ("shop/__main__.py", "shop.__main__")],
)
def test_a_module_is_named_below_its_packages(folder, file, module):
    for package in ("shop", "shop/till"):
        (folder / package).mkdir()
        (folder / package / "__init__.py").touch()
    assert Place(str(folder / file)).module == module


def test_where_all_may_write_to_all_a_project_is_one_all_the_same(folder):
    """As on the file systems of Windows, which know no owners."""
    file = folder / "tools" / "clean.py"
    file.parent.mkdir()
    file.touch()
    folder.chmod(0o777)
    assert project_of(str(file)) == str(file.parent)
    file.chmod(0o666)
    assert project_of(str(file)) == str(folder)


def test_a_folder_that_was_removed(tmp_path):
    """The program goes on, and what is typed in has a project."""
    code = f"import os, sys; os.rmdir({str(tmp_path)!r}); sys.path[:] = {sys.path!r}; from dthreading import projects"
    command = [sys.executable, "-c", f"{code}; print(projects.program())"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "/\n"), done.stderr


def test_modules_that_say_nothing_sound_of_their_file():
    """Whatever stands in `__file__`: such text counts as typed in, each module for itself."""
    spaces = {place_of({"__name__": name, "__file__": file}, "").namespace(named=False)
              for name, file in (("one", None), ("two", 7), ("three", "<frozen three>"))}  # fmt: skip
    assert len(spaces) == 3


def test_an_environment_in_the_projects_own_folder_makes_no_program_of_it_installed(tmp_path):
    """`python -m venv .`: what pip puts into its bin is installed, and a tool of the project's is not."""
    (tmp_path / "pyvenv.cfg").touch()
    assert is_installed(f"{tmp_path}/bin/gunicorn")
    assert not is_installed(f"{tmp_path}/bin/mine.py")
    assert not is_installed(f"{tmp_path}/tools/count")
