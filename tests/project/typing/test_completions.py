# SPDX-License-Identifier: Apache-2.0
"""Editors that use jedi offer the public names, although those are imported on first access."""

from pathlib import Path

import pytest

import dthreading


def test_jedi_completes_the_names_that_are_imported_lazily(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    jedi = pytest.importorskip("jedi")  # it comes with IPython
    monkeypatch.setattr(jedi.settings, "cache_directory", str(tmp_path))
    script = jedi.Script("import dthreading\ndthreading.", environment=jedi.InterpreterEnvironment())
    offered = {completion.name for completion in script.complete()}
    assert offered >= {"Lock", "Dict", "Thread", *dthreading._LAZY}
