# SPDX-License-Identifier: Apache-2.0
"""Folders that are closed to others, and the owner of what root makes in a user's folder."""

import os

import pytest

from dthreading._system.files import atomic_write, chown_to_folder_owner, make_folders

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


@pytest.mark.parametrize(("is_public", "mode"), [(False, 0o600), (True, 0o644)])
def test_atomic_write_replaces_file_only_at_the_end(tmp_path, is_public, mode):
    path = tmp_path / "file"
    path.write_bytes(b"old")
    with atomic_write(path, is_public=is_public) as file:
        file.write(b"new")
        file.flush()
        assert path.read_bytes() == b"old"
    assert (path.read_bytes(), path.stat().st_mode & 0o777, list(tmp_path.iterdir())) == (b"new", mode, [path])


def test_atomic_write_that_fails_leaves_only_the_old_file(tmp_path):
    path = tmp_path / "file"
    path.write_bytes(b"old")
    with pytest.raises(KeyboardInterrupt), atomic_write(path):
        raise KeyboardInterrupt
    with pytest.raises(FileExistsError), atomic_write(path, replaces=False) as file:
        file.write(b"new")
    assert (path.read_bytes(), list(tmp_path.iterdir())) == (b"old", [path])
