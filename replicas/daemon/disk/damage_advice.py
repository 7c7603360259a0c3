# SPDX-License-Identifier: Apache-2.0
"""Words the advice that ends each error message about damaged data.

Such advice is called a *cure*. It tells the operator what to do, if possible as a command that can be pasted into a
shell. The cure depends on the kind of damage, and on where the state is kept: in a server's directory, in the embedded
group's directory, in a database, or in memory. Nothing here changes a file.
"""

import itertools
import os
import sys
from pathlib import Path
from typing import Final

from dthreading._system.advice import IS_DAMAGED_BY_BUG, shell_line
from dthreading._system.embedded_folder import EmbeddedFolder, has_unmarked_release
from dthreading.wire.admin.status import DISK_RUNBOOK
from replicas.daemon.settings.address import ADDRESS_BYTES_MAX, Address
from replicas.daemon.settings.options import PASSWORD, Options
from replicas.machine.bugs import UnusableState
from replicas.storage.directory import ANCHOR_NAME, SOUGHT_NAME

RUNBOOK: Final = f"See {DISK_RUNBOOK}."

_RECOVERED: Final = "recovered-"
_DAMAGED: Final = "damaged-"
"""The prefixes of the folders that the embedded group's cure makes beside its data directory. A number follows."""

_KEEP_OTHERS: Final = (
    "If other replicas still answer, keep them running, make a backup, remove any cause that their status then names"
)
"""The first advice after a bug. A replica finds a fault only in its own snapshot, and a backup makes it write one."""

_MOVE: Final = "move" if sys.platform == "win32" else "mv"


def is_embedded(directory: Path, address: str | None = None) -> bool:
    """Whether `directory` is the data directory of an embedded group, whose replica makes a marker file beside it.

    `address` is that of a new group. Unless it names the embedded group's socket, the data is meant for a server.
    """
    folder = EmbeddedFolder(directory.parent)
    if directory != Path(folder.data):
        return False
    if not os.path.lexists(folder.marker) and not has_unmarked_release(str(directory.parent)):
        return False
    if address is None:
        return True
    return os.path.realpath(address.removeprefix("unix:")) == os.path.realpath(_embedded_address(directory).path)


def server_cure(directory: Path, address: Address | None = None) -> str:
    """Returns the cure for a server. It covers a member and a lone replica, since damage may hide which one this is."""
    command = _server_command(directory, address)
    return (
        "Keep this directory. If the group has other members, replace this one: start it on an empty directory with"
        f" --join and --replace. If it is the only one, `{command}` saves all that can be read in a new directory,"
        f" on which to start it. {RUNBOOK}"
    )


def copy_cure(directory: Path) -> str:
    """Returns the cure for a member whose data directory is a copy."""
    return (
        f"If you have moved it, and the replica has not run since it was copied, delete {directory / ANCHOR_NAME} and"
        " start it again. Otherwise replace the member: start it on an empty directory with --join and --replace."
        f" If most members are lost, `{_server_command(directory, None)}` makes a new group from this copy. {RUNBOOK}"
    )


def second_group_cure(directory: Path) -> str:
    """Returns the cure for a replica that has begun a group of one where another group expects a member."""
    return (
        f"Give it an empty directory for that, since {directory} now holds a second group. If you want that one"
        f" instead, stop all members of the other, delete {directory / SOUGHT_NAME}, and start this replica again."
    )


def explain_unusable(error: UnusableState, options: Options) -> str:
    """Returns the fault and its cure, for a replica whose state a bug has made unusable."""
    if options.database:
        cure = (
            f"{_KEEP_OTHERS}, and then start this one again. Otherwise stop all servers: `{database_command(options)}`"
            f" saves everything except the faulty parts, and they can start as before. {RUNBOOK}"
        )
    elif options.memory:
        cure = f"{_KEEP_OTHERS}, and then replace this one. Otherwise restore a backup. {RUNBOOK}"
    elif options.embedded:
        cure = embedded_cure(options.data_dir)
    else:
        cure = _unusable_server_cure(options.data_dir, options.address)
    return f"{_describe_unusable(error)} {cure}"


def explain_unusable_directory(error: UnusableState, directory: Path) -> str:
    """As `explain_unusable`, for a command that knows only the directory."""
    cure = embedded_cure(directory) if is_embedded(directory) else _unusable_server_cure(directory, address=None)
    return f"{_describe_unusable(error)} {cure}"


def _describe_unusable(error: UnusableState) -> str:
    return f"The group's state{IS_DAMAGED_BY_BUG}: {error}."


def _unusable_server_cure(directory: Path, address: Address | None) -> str:
    """Returns the cure for a server whose state a bug has made unusable.

    Unlike damage to a disk, a bug strikes all members alike, so a replica that was merely replaced would meet it again.
    """
    return (
        f"Keep this directory. {_KEEP_OTHERS}, and then start this one on an empty directory with --join and"
        f" --replace. Otherwise stop all replicas: `{_server_command(directory, address)}` saves everything except the"
        f" faulty parts in a new directory, on which to start it. {RUNBOOK}"
    )


def history_cure(directory: Path) -> str:
    """Returns the cure for a member whose log contradicts another's. Only the operator knows which to keep."""
    return (
        "A member was probably started on an older copy of its directory, or on another group's files. Keep"
        f" {directory}, and do not start or replace this replica yet: it may have the only copy of calls that were"
        f" answered. {RUNBOOK}"
    )


def embedded_cure(directory: Path) -> str:
    """Returns the cure for the embedded group: one line of shell, after which the next program starts the group.

    The damaged directory stays in its place until the new one is complete. Otherwise a failure, or a program that
    starts meanwhile, would leave an empty group there.
    """
    if ".." in directory.parts:  # the path may lead through the directory that is moved
        directory = directory.parent.resolve() / directory.name
    new, old = _unused_names(directory, _RECOVERED, _DAMAGED)
    steps = (
        f"{_recover_command(directory, new, _embedded_address(directory))} --yes",
        shell_line(_MOVE, directory, old),
        shell_line(_MOVE, new, directory),
    )
    shell = " in cmd.exe" if sys.platform == "win32" else ""
    return f"To save all that can be read, stop its programs and run{shell}: `{' && '.join(steps)}`. {RUNBOOK}"


def unfinished_cure(directory: Path) -> str | None:
    """Returns the refusal to start if the line of `embedded_cure` has stopped before its last move, or else None."""
    if directory.exists():
        return None
    for number in itertools.count(1):
        new = directory.with_name(f"{_RECOVERED}{number}")
        old = directory.with_name(f"{_DAMAGED}{number}")
        if new.exists() and old.exists():
            return f"The recovered data is not in its place yet. Run `{shell_line(_MOVE, new, directory)}`."
        if not new.exists() and not old.exists():
            break
    return None


def access_cure(directory: Path) -> str | None:
    """Returns the cure for files that this user may not open, or None unless the directory is this user's.

    Another user's directory is more probably opened by mistake, and that user's replica would lose it.
    """
    if sys.platform == "win32":
        return None
    try:
        if directory.stat().st_uid != os.getuid():
            return None
    except OSError:
        return None
    take_back = shell_line("chown", "-R", os.getuid(), directory)
    allow = shell_line("chmod", "-R", "u+rwX", directory)
    return f"The data may be intact. Run this, as root if a file is another user's: `{take_back} && {allow}`."


def _embedded_address(directory: Path) -> Address:
    """The address with which a new group is made for the embedded group's data directory."""
    address = Address("", 0, EmbeddedFolder(directory.parent).socket)
    if len(str(address).encode(errors="replace")) <= ADDRESS_BYTES_MAX:
        return address
    # Any address will do, since a group of one takes the one that it starts at.
    return Address("", 0, EmbeddedFolder(directory.anchor).socket)


def _server_command(directory: Path, address: Address | None) -> str:
    """The command that recovers a server's directory; only its name if the server's address is unknown."""
    if address is None:
        return "dthreading recover-unsafe"
    (new,) = _unused_names(directory, f"{directory.name}-{_RECOVERED}")
    return _recover_command(directory, new, address)


def database_command(options: Options) -> str:
    """The command that recovers this server's database. It goes into a log, so it never shows a password."""
    source: tuple[object, ...] = ("--database", options.database)
    if options.database_config is not None:
        source = ("--config", options.database_config)
    elif PASSWORD.search(options.database):  # the file was a pipe
        source = ("--config", "FILE")
    return shell_line(sys.executable, "-P", "-m", "replicas.cli", *source, "--recover-database")


def _recover_command(directory: Path, new: Path, address: Address) -> str:
    # The script `dthreading` is not on PATH unless its environment is activated.
    return shell_line(sys.executable, "-P", "-m", "dthreading", "recover-unsafe", directory, new, "--listen", address)


def _unused_names(directory: Path, *prefixes: str) -> list[Path]:
    """A path beside `directory` for each prefix, with the lowest number for which none of them exists."""
    candidates = ([directory.parent / f"{prefix}{number}" for prefix in prefixes] for number in itertools.count(1))
    return next(paths for paths in candidates if not any(path.exists() for path in paths))
