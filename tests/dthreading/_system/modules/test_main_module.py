# SPDX-License-Identifier: Apache-2.0
"""Finding the name under which another process's main module is loaded in this process."""

import importlib.util
import sys
from pathlib import Path
from types import ModuleType

import pytest

from dthreading._system.modules.main_module import MainModule, find_loaded


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The file of a module that is loaded as `shop.chores`."""
    path = tmp_path / "shop" / "chores.py"
    path.parent.mkdir()
    path.touch()
    module = ModuleType("shop.chores")
    module.__file__ = str(path)
    monkeypatch.setitem(sys.modules, "shop.chores", module)
    return path


def test_find_loaded_matches_local_file_by_identity(file: Path, tmp_path: Path) -> None:
    """Any path to the file matches, but another file of the same name does not."""
    assert find_loaded(MainModule("chores", str(file))) == "shop.chores"
    (tmp_path / "link").symlink_to(file.parent)
    assert find_loaded(MainModule("chores", str(tmp_path / "link" / "chores.py"))) == "shop.chores"
    other = tmp_path / "chores.py"
    other.touch()
    assert find_loaded(MainModule("chores", str(other))) is None


@pytest.mark.usefixtures("file")
def test_find_loaded_matches_remote_file_by_name() -> None:
    """On another machine the project may be in another folder."""
    assert find_loaded(MainModule("chores", "/nowhere/here/shop/chores.py")) == "shop.chores"
    assert find_loaded(MainModule("shop.chores", "/nowhere/here/shop/chores.py")) == "shop.chores"
    assert find_loaded(MainModule("chores", "/nowhere/here/chores.py")) is None


def test_find_loaded_returns_main_for_this_program() -> None:
    assert find_loaded(MainModule.here()) == "__main__"


def test_find_loaded_does_not_load_lazy_modules(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    optional = file.with_name("optional.py")
    optional.write_text("raise ImportError('a dependency is missing')")
    spec = importlib.util.spec_from_file_location("optional", optional)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, "optional", module)
    importlib.util.LazyLoader(spec.loader).exec_module(module)
    sender = file.with_name("sender.py")
    sender.touch()
    assert find_loaded(MainModule("sender", str(sender))) is None
