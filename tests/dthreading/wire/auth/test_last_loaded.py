# SPDX-License-Identifier: Apache-2.0
"""The credentials that a process goes on with while their files are unusable."""

import os
from unittest.mock import Mock

import pytest

from dthreading.errors import NotAuthenticated
from dthreading.wire.auth import tls_channel
from dthreading.wire.auth.tls_channel import LastLoaded


def unusable() -> str:
    raise NotAuthenticated("the file is empty")


@pytest.fixture
def last() -> LastLoaded[str]:
    """It has loaded "file" twice, and got "new" the second time."""
    last = LastLoaded[str]()
    for contents in "old", "new":
        assert last.load("file", Mock(return_value=contents), None) == contents
    return last


def test_get_returns_what_was_last_loaded_from_those_files(last: LastLoaded[str]) -> None:
    assert (last.get("file"), last.get("other")) == ("new", None)


def test_unusable_files_give_last_credentials_with_or_without_a_warning(last: LastLoaded[str]) -> None:
    warnings: list[str] = []
    assert last.load("file", unusable, warnings.append) == last.load("file", unusable, None) == "new"
    assert warnings == ["this process keeps using the credentials that it loaded last, because the file is empty"]


def test_process_that_has_changed_its_user_gets_no_warning(
    last: LastLoaded[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    warnings: list[str] = []
    monkeypatch.setattr(os, "geteuid", Mock(return_value=os.geteuid() + 1))
    assert last.load("file", unusable, warnings.append) == "new"
    assert warnings == []


def test_forked_child_does_not_inherit_credentials(last: LastLoaded[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls_channel, "getpid", lambda: os.getpid() + 1)
    assert last.get("file") is None
    with pytest.raises(NotAuthenticated, match="is empty"):
        last.load("file", unusable, None)
