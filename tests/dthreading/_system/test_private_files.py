# SPDX-License-Identifier: Apache-2.0
"""Folders that are closed to others, and the owner of what root makes in a user's folder."""

import os

import pytest

from dthreading._system.private_files import chown_to_folder_owner, home_folder, make_folders

USER = 12345


@pytest.fixture
def users_folder(tmp_path):
    try:
        os.chown(tmp_path, USER, USER)
    except OSError:
        pytest.skip("only root can give a folder to another user")
    return tmp_path


def test_make_folders_returns_only_new_folders(tmp_path):
    assert make_folders(tmp_path / "a" / "b") == [str(tmp_path / "a"), str(tmp_path / "a" / "b")]
    assert make_folders(tmp_path / "a" / "b") == []


def test_make_folders_closes_parents_too_whatever_the_umask(tmp_path):
    before = os.umask(0)
    try:
        make_folders(tmp_path / "a" / "b")
    finally:
        os.umask(before)
    assert [(tmp_path / name).stat().st_mode & 0o777 for name in ("a", "a/b")] == [0o700, 0o700]


def test_make_folders_as_root_gives_them_to_owner_of_parent(users_folder):
    make_folders(users_folder / "a" / "b")
    assert [(users_folder / name).stat().st_uid for name in ("a", "a/b")] == [USER, USER]


@pytest.mark.parametrize(("is_linked", "owner"), [(False, USER), (True, 0)])
def test_chown_skips_file_with_second_link(users_folder, is_linked, owner):
    with (users_folder / "secret").open("w") as file:
        if is_linked:
            os.link(file.name, users_folder / "link")
        chown_to_folder_owner(file.fileno(), users_folder)
    assert (users_folder / "secret").stat().st_uid == owner


def test_home_folder_raises_for_user_without_home(monkeypatch):
    monkeypatch.setenv("HOME", "/home/ada")
    assert home_folder() == "/home/ada"
    monkeypatch.delenv("HOME")
    monkeypatch.setattr(os, "getuid", lambda: 2**31 - 5)
    with pytest.raises(RuntimeError, match="no home"):
        home_folder()
