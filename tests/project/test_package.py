# SPDX-License-Identifier: Apache-2.0
"""What is shipped: the built wheel has the two packages, their types and their commands, and nothing else."""

import json
import os
import posixpath
import re
import subprocess
import sys
import tomllib
import zipfile
from collections.abc import Iterator
from email.parser import Parser
from pathlib import Path

import pytest

from replicas.daemon.page.page_server import FILES

pytest.importorskip("hatchling", reason="the build back end belongs to the development set-up")

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Iterator[zipfile.ZipFile]:
    folder = tmp_path_factory.mktemp("wheel")
    command = [sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", str(folder)]
    subprocess.run(command, cwd=ROOT, check=True, capture_output=True, timeout=100)
    (path,) = folder.glob("*.whl")
    with zipfile.ZipFile(path) as archive:
        yield archive


def information(wheel: zipfile.ZipFile, name: str) -> str:
    (path,) = [path for path in wheel.namelist() if path.endswith(f".dist-info/{name}")]
    return wheel.read(path).decode()


def test_wheel_contains_two_packages_and_pytest_plugin(wheel: zipfile.ZipFile) -> None:
    """`tests`, `compat` and `examples` must not be importable on a user's machine."""
    tops = {name.partition("/")[0] for name in wheel.namelist()}
    assert {top for top in tops if not top.endswith((".dist-info", ".data"))} == {
        "dthreading",
        "replicas",
        "pytest_dthreading.py",
    }
    assert "dthreading = pytest_dthreading" in information(wheel, "entry_points.txt")
    assert {"dthreading/py.typed", "replicas/py.typed"} <= set(wheel.namelist())
    here = {
        path.relative_to(ROOT).as_posix() for top in ("dthreading", "replicas") for path in (ROOT / top).rglob("*.py")
    }
    assert here <= set(wheel.namelist())
    assert {f"replicas/daemon/page/{name}" for name, _ in FILES.values()} <= set(wheel.namelist())


def test_client_depends_only_on_msgpack_and_outside_linux_on_psutil(wheel: zipfile.ZipFile) -> None:
    """All other dependencies are in extras."""
    needed = Parser().parsestr(information(wheel, "METADATA")).get_all("Requires-Dist", [])
    assert [line for line in needed if "extra ==" not in line] == [
        "msgpack>=1.2.2",
        "psutil>=7.1; sys_platform != 'linux'",
    ]


def test_wheel_has_entry_points_and_license(wheel: zipfile.ZipFile) -> None:
    """It has the commands that the documentation names, and the licence."""
    scripts = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
    assert set(scripts) == {"dthreading", "dthreading-server"}
    for name, target in scripts.items():
        assert f"{name} = {target}" in information(wheel, "entry_points.txt")
    assert "Apache License" in information(wheel, "licenses/LICENSE")
    shared = {name.partition(".data/data/")[2] for name in wheel.namelist()}
    assert {f"share/man/man1/{name}.1" for name in scripts} <= shared
    assert "share/doc/dthreading/deploy/statefulset.yaml" in shared


def test_installed_manual_has_no_dead_links(wheel: zipfile.ZipFile) -> None:
    """The wheel has the target of every link, whether that is a page, a picture or another file."""
    files = set(wheel.namelist())
    links = [
        (page, target)
        for page in sorted(files)
        if page.endswith(".md")
        for target in re.findall(r"\]\(([^)#:\s]+)(?:#[\w-]+)?\)", wheel.read(page).decode())
    ]
    assert links
    assert [(page, target) for page, target in links if posixpath.normpath(f"{page}/../{target}") not in files] == []


def test_docs_command_prints_installed_pages(wheel: zipfile.ZipFile, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--no-index", "--target", str(tmp_path)]
    subprocess.run([*command, str(wheel.filename)], check=True, capture_output=True, timeout=100)

    def docs(*arguments: str) -> str:
        return subprocess.run(
            [sys.executable, "-m", "dthreading.commands", "docs", *arguments],
            cwd=tmp_path,
            env={**os.environ, "PYTHONPATH": str(tmp_path)},
            check=True,
            capture_output=True,
            text=True,
            timeout=100,
        ).stdout

    pages = {name: Path(path) for name, path in json.loads(docs("--json")).items()}
    outside = {"README", "benchmarks", "concoord", "development", "peers"}
    outside |= {"architecture", "changelog", "contributing", "security-policy"}
    assert set(pages) == {*outside, *(page.stem for page in (ROOT / "docs").glob("*.md"))}
    assert docs("changelog") == (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    for page in pages.values():
        assert page.is_relative_to(tmp_path.resolve())
        assert page.is_file()
    assert docs("errors") == pages["errors"].read_text(encoding="utf-8")
