# SPDX-License-Identifier: Apache-2.0
"""Finding the programs that have ended, by the files that they lock while they run."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading._system.nonces import presence_of
from dthreading._system.session_processes import PRESENT, fresh_nonce, lock_file
from replicas.daemon.embedded.program_lifetimes import ProgramPresence

ENDED, RUNNING, UNKNOWN = b"e" * 16, b"r" * 16, b"u" * 16
"""Nonces that name no process: one with an unlocked file, one with a locked file, and one without a file."""


def file_of(directory: Path, nonce: bytes) -> Path:
    return directory / PRESENT / presence_of(nonce)


@pytest.fixture
def presence(tmp_path: Path) -> Iterator[ProgramPresence]:
    made = ProgramPresence(tmp_path)
    file_of(tmp_path, ENDED).touch()
    descriptor = lock_file(str(file_of(tmp_path, RUNNING)))
    yield made
    os.close(descriptor)


def test_only_program_with_unlocked_file_has_ended(presence: ProgramPresence) -> None:
    assert [presence.has_ended(nonce) for nonce in (ENDED, RUNNING, UNKNOWN)] == [True, False, False]


def test_live_process_that_closed_its_file_has_not_ended(presence: ProgramPresence, tmp_path: Path) -> None:
    nonce = fresh_nonce()
    file_of(tmp_path, nonce).touch()
    assert not presence.has_ended(nonce)


def test_sweep_removes_only_unlocked_files(presence: ProgramPresence, tmp_path: Path) -> None:
    presence.sweep([])
    assert list((tmp_path / PRESENT).iterdir()) == [file_of(tmp_path, RUNNING)]


def test_sweep_keeps_file_of_open_session(presence: ProgramPresence) -> None:
    presence.sweep([ENDED])
    assert presence.has_ended(ENDED)


def test_unusable_folder_means_that_nothing_has_ended(tmp_path: Path) -> None:
    (tmp_path / PRESENT).touch()
    presence = ProgramPresence(tmp_path)
    presence.sweep([])
    assert not presence.has_ended(ENDED)
