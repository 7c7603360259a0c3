# SPDX-License-Identifier: Apache-2.0
"""Finding a file's project when paths are unusual. The resulting sharing between programs is in tests/system."""

import os
import subprocess
import sys
import zipfile

import pytest

from dthreading._client.settings import projects
from dthreading._client.settings import runner_detection as test_runs
from dthreading._client.settings.projects import Place, place_of
from dthreading._system.modules.project_root import is_installed, project_of
from dthreading.wire.limits import NAME_BYTES_MAX

pytestmark = pytest.mark.usefixtures("_quiet_names")


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """An isolated project folder, in a process that does not count as a test run."""
    monkeypatch.setattr(test_runs, "_run_name", "")
    (tmp_path / "pyproject.toml").touch()
    return tmp_path.resolve()


def test_our_own_module_belongs_to_the_program_in_an_editable_install(folder, monkeypatch):
    """The cache for Django makes its Dict in a module of ours."""
    monkeypatch.setattr(projects, "_inherited", str(folder))
    assert Place(projects.__file__).namespace(named=True) == str(folder)


def test_non_utf8_folder_name(folder):
    place = Place(str(folder / os.fsdecode(b"caf\xe9") / "till.py"))
    assert place.namespace(named=False) == rf"{folder}/caf\udce9/till.py"
    assert place.module == "till"


def test_overlong_paths_get_distinct_namespaces(folder):
    deep = "/".join(["deep" * 20] * 20)
    spaces = {Place(str(folder / start / deep / "till.py")).namespace(named=False) for start in ("one", "two")}
    assert len(spaces) == 2
    assert all(len(space.encode()) == NAME_BYTES_MAX and space.endswith("deep/till.py") for space in spaces)


def test_module_in_zip_archive(folder):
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
def test_module_name_includes_packages(folder, file, module):
    for package in ("shop", "shop/till"):
        (folder / package).mkdir()
        (folder / package / "__init__.py").touch()
    assert Place(str(folder / file)).module == module


def test_project_in_world_writable_folder(folder):
    """All folders look like this on the file systems of Windows, which have no owners."""
    file = folder / "tools" / "clean.py"
    file.parent.mkdir()
    file.touch()
    folder.chmod(0o777)
    assert project_of(str(file)) == str(file.parent)
    file.chmod(0o666)
    assert project_of(str(file)) == str(folder)


def test_removed_working_directory(tmp_path):
    """The program keeps running, and typed-in code still has a project."""
    code = f"import os, sys; os.rmdir({str(tmp_path)!r}); sys.path[:] = {sys.path!r}"
    code += "; from dthreading._client.settings import projects"
    command = [sys.executable, "-c", f"{code}; print(projects.program())"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (0, "/\n"), done.stderr


def test_module_with_invalid_file_attribute():
    """Whatever `__file__` holds, such a module counts as typed in, and has a namespace of its own."""
    spaces = {place_of({"__name__": name, "__file__": file}, "").namespace(named=False)
              for name, file in (("one", None), ("two", 7), ("three", "<frozen three>"))}  # fmt: skip
    assert len(spaces) == 3


def test_venv_in_project_root_does_not_mark_scripts_installed(tmp_path):
    """After `python -m venv .`, the scripts that pip puts into bin count as installed, but the project's own do not."""
    (tmp_path / "pyvenv.cfg").touch()
    assert is_installed(f"{tmp_path}/bin/gunicorn")
    assert not is_installed(f"{tmp_path}/bin/mine.py")
    assert not is_installed(f"{tmp_path}/tools/count")


LAUNCHER = "import importlib; importlib.import_module('shop.wsgi')"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "arguments", "within"),
    [
        (LAUNCHER, ["shop.wsgi"], "library"),
        (LAUNCHER, ["-k", "style.Worker", "shop.wsgi:make(debug=1)"], "library"),
        (LAUNCHER, ["--app=shop", "worker"], "library"),
        (f"import os; os.environ['DJANGO_SETTINGS_MODULE'] = 'shop.wsgi'; {LAUNCHER}", [], "library"),
        (f"import sys; sys.path.insert(0, '../shop'); {LAUNCHER}", [], "library"),
        (LAUNCHER, [], "shop"),
        ("from shop.wsgi import main", ["style"], "library"),
    ],
    ids=["argument", "factory", "option", "Django", "search path", "working folder", "entry point"],
)
def test_editable_library_is_not_the_program_of_an_installed_script(tmp_path, script, arguments, within):
    files = {
        "venv/pyvenv.cfg": "",
        "venv/bin/serve": f"{script}\nimport {projects.__name__} as projects; print(projects.program())",
        "library/pyproject.toml": "",
        "library/style.py": "",
        "shop/pyproject.toml": "",
        "shop/shop/__init__.py": "import style",
        "shop/shop/wsgi.py": "main = None",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    path = os.pathsep.join([str(tmp_path / "library"), str(tmp_path / "shop"), *sys.path])
    command = [sys.executable, tmp_path / "venv/bin/serve", *arguments]
    found = subprocess.check_output(command, cwd=tmp_path / within, env={**os.environ, "PYTHONPATH": path}, text=True)
    assert found.strip() == str(tmp_path.resolve() / "shop")


def test_program_is_found_beside_a_module_without_a_dict(folder):
    """The `lib` of a cffi extension, such as that of cryptography, is in `sys.modules` and claims to be a module."""
    (folder / "pyvenv.cfg").touch()
    (folder / "shop.py").write_text(
        "import sys\nclass Lib:\n    __slots__ = ()\n    __class__ = type(sys)\nsys.modules['_openssl.lib'] = Lib()"
    )
    script = folder / "bin" / "serve"
    script.parent.mkdir()
    script.write_text(f"import shop, {projects.__name__} as projects; print(projects.program())")
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(folder), *sys.path])}
    output = subprocess.check_output([sys.executable, script], cwd=folder, env=environment, text=True)
    assert output.strip() == str(folder)
