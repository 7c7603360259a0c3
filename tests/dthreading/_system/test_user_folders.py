# SPDX-License-Identifier: Apache-2.0
"""The user's home, and the folders of settings and data."""

import os

import pytest

from dthreading._system.config_files import home_folder, user_folder


def test_home_folder_raises_for_user_without_home(monkeypatch):
    monkeypatch.setenv("HOME", "/home/ada")
    assert home_folder() == "/home/ada"
    monkeypatch.delenv("HOME")
    monkeypatch.setattr(os, "getuid", lambda: 2**31 - 5)
    with pytest.raises(RuntimeError, match="no home"):
        home_folder()


@pytest.mark.parametrize(("variable", "default"), [("XDG_CONFIG_HOME", ".config"), ("XDG_STATE_HOME", ".local/state")])
def test_only_absolute_variable_replaces_the_default_and_needs_no_home(variable, default):
    assert user_folder(variable, {variable: "/xdg"}, pytest.fail) == "/xdg/dthreading"
    for environment in ({}, {variable: ""}, {variable: "relative"}):
        assert user_folder(variable, environment, lambda: "/home/ada") == f"/home/ada/{default}/dthreading"
