# SPDX-License-Identifier: Apache-2.0
"""`dthreading backup`: the group's state in one file, from which `dthreading-server --restore` makes a new group."""

from __future__ import annotations

import argparse
import contextlib
import datetime as dt
import os
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from dthreading._client.discovery import admin_client
from dthreading._system.platforms import BINARY
from dthreading._system.private_files import chown_to_folder_owner
from dthreading.commands.failures import CommandFailed
from dthreading.commands.printing import print_error, print_json, say
from dthreading.commands.queries import NoAnswer, ask_all, failures_in, most_current_first, settings_of, warn_if_stale
from dthreading.errors import DThreadingError, GroupUnreachable, NotAllowed
from dthreading.wire.admin.backup_format import BackupChecker

__all__ = ["add_parser"]

ABOUT: Final = "write the state of the running group to a file"

POLL_S: Final = 0.02
"""The interval of polling until the replica has written its snapshot."""

TIMEOUT_S: Final = 600.0
"""How long that may take: more than the largest state takes on the slowest disk."""


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    saving = commands.add_parser("backup", parents=[common], help=ABOUT, description=ABOUT)
    where = "the file to write or replace, or a folder that gets a new file each time"
    saving.add_argument("file", metavar="FILE", help=where)
    saving.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    if not arguments.file:
        raise ValueError("the file's name is empty")
    settings, path = settings_of(arguments), _file(arguments.file)
    answers = ask_all(settings)
    for answer in most_current_first(answers):
        try:
            slot, size = admin_client.with_connection(settings, answer["asked"], lambda ask: _fetch(ask, path))
        except (OSError, DThreadingError) as error:
            print_error(f"{answer['address']} gave no backup: {NoAnswer.of(answer['address'], error).reason}")
            continue
        warn_if_stale(answer)
        if arguments.json:
            print_json({"file": str(path), "bytes": size, "slot": slot, "group": answer["cluster"]})
        else:
            say(f"{path} has the group {answer['cluster']} as of slot {slot}: {size} bytes")
        return 0
    for failure in failures_in(answers):
        print_error(failure)
    raise CommandFailed("no replica gave a backup")


def _file(typed: str) -> Path:
    """The file to write. For a folder, a new name in it that sorts by time."""
    if not typed.endswith(os.sep) and not os.path.isdir(typed):  # noqa: PTH112 - which raises where one may not look
        return Path(typed)
    now = dt.datetime.now(dt.UTC)
    return Path(typed, f"dthreading-{now:%Y%m%dT%H%M%S}.{now.microsecond // 1000:03}Z.backup")


def _fetch(ask: Callable[..., Any], path: Path) -> tuple[int, int]:
    """Downloads the backup; returns its slot and size. An existing file is replaced only once all of it is there."""
    slot: int | str = ask("backup.begin")
    if isinstance(slot, str):
        raise NotAllowed(slot)
    until = time.monotonic() + TIMEOUT_S
    while (part := ask("backup.next")) is None:
        if time.monotonic() > until:
            raise GroupUnreachable(f"it has not written its snapshot within {TIMEOUT_S:g} s")
        time.sleep(POLL_S)
    checker = BackupChecker()
    aside = path.with_name(f"{path.name}.{os.getpid()}.new")
    try:
        with _writing(path):
            file = os.open(aside, os.O_WRONLY | os.O_CREAT | os.O_EXCL | BINARY, 0o600)
        try:
            chown_to_folder_owner(file, aside.absolute().parent)
            while part:
                with _writing(path):
                    _write(file, part)
                checker.update(part)
                part = ask("backup.next")
            if not checker.is_whole:
                raise GroupUnreachable("what came is not what it has sent: try again")
            with _writing(path):
                os.fsync(file)
        finally:
            os.close(file)
        with _writing(path):
            aside.replace(path)
    finally:
        aside.unlink(missing_ok=True)
    return slot, checker.size


def _write(file: int, part: bytes) -> None:
    while part:
        part = part[os.write(file, part) :]


@contextlib.contextmanager
def _writing(path: Path) -> Iterator[None]:
    """Turns an OSError into `CommandFailed`, so that it is not taken for an error of the connection."""
    try:
        yield
    except OSError as error:
        raise CommandFailed(f"{path} cannot be written: {error.strerror or error}") from None
