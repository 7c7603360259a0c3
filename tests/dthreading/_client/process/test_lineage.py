# SPDX-License-Identifier: Apache-2.0
"""How a process finds out whether the children that it has forked outlive it."""

import os
import subprocess
import sys

import pytest

from dthreading._client.process import lineage


@pytest.fixture(autouse=True)
def _no_forks_yet(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lineage, "_families", {})
    monkeypatch.setattr(lineage, "_ended", [])
    monkeypatch.setattr(lineage, "has_fork_without", lambda *_: False)  # other tests may have left forks running


def test_process_is_outlived_until_the_last_write_end_is_closed() -> None:
    assert not lineage.note().is_outlived
    assert [lineage.before_fork(), lineage.before_fork()] == [True, False]
    childs_copy = os.dup(lineage._families[lineage.token()].pipe._writing.number)
    lineage.before_exit()
    assert (lineage.note().is_outlived, lineage.note().ended) == (True, "")
    os.close(childs_copy)
    lineage.before_exit()
    assert (lineage.note().is_outlived, lineage.note().ended) == (False, lineage.token())


def test_process_that_closed_its_descriptors_stays_outlived() -> None:
    lineage.before_fork()
    lineage._families[lineage.token()].pipe.close()
    lineage.before_exit()
    assert lineage.note().is_outlived


def test_age_counts_from_the_import_of_the_package() -> None:
    """The primitives are loaded later, perhaps after a worker has come and gone."""
    late = f"import time, dthreading; time.sleep(0.3); from {lineage.__name__} import note; print(note().age_ms)"
    assert int(subprocess.check_output([sys.executable, "-c", late])) >= 299
