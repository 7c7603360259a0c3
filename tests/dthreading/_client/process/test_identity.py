# SPDX-License-Identifier: Apache-2.0
"""How a process finds out whether the children that it has forked outlive it."""

import os
import subprocess
import sys

import pytest

from dthreading._client.process import identity


@pytest.fixture(autouse=True)
def _no_forks_yet(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(identity, "_families", {})
    monkeypatch.setattr(identity, "_ended", [])
    monkeypatch.setattr(identity, "has_fork_without", lambda *_: False)  # other tests may have left forks running


def test_process_is_outlived_until_the_last_write_end_is_closed() -> None:
    assert not identity.note().is_outlived
    assert [identity.before_fork(), identity.before_fork()] == [True, False]
    childs_copy = os.dup(identity._families[identity.token()].pipe._writing.number)
    identity.before_exit()
    assert (identity.note().is_outlived, identity.note().ended) == (True, "")
    os.close(childs_copy)
    identity.before_exit()
    assert (identity.note().is_outlived, identity.note().ended) == (False, identity.token())


def test_process_that_closed_its_descriptors_stays_outlived() -> None:
    identity.before_fork()
    identity._families[identity.token()].pipe.close()
    identity.before_exit()
    assert identity.note().is_outlived


def test_age_counts_from_the_import_of_the_package() -> None:
    """The primitives are loaded later, perhaps after a worker has come and gone."""
    late = f"import time, dthreading; time.sleep(0.3); from {identity.__name__} import note; print(note().age_ms)"
    assert int(subprocess.check_output([sys.executable, "-c", late])) >= 299
