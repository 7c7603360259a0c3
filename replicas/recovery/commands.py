# SPDX-License-Identifier: Apache-2.0
"""The commands that work on a data directory, a backup or a database while no replica runs.

- `--check` reads all that a start would read, and reports on it.
- `--recover-unsafe` is for a group that has lost its majority for good, or whose only replica is damaged. It writes
  another directory, for a new group of one. Like `--check`, it does not change the directory that it reads.
- `--restore` makes such a group from a backup.
- `--recover-database` is for a group in PostgreSQL. It accepts the loss of commits in a failover, or replaces a group
  whose state a bug has made unusable.

A recovery may lose data, so it prints what would be lost, and asks the operator before it writes anything.

A directory has a *mark* if its replica's state was found to differ from the majority's.
"""

import gc
import socket
import sys
import time
from pathlib import Path
from typing import Final, NamedTuple

from dthreading._system.advice import shell_line
from dthreading._system.output import escape_unencodable_output
from dthreading._system.platforms import IS_POSIX
from dthreading.errors import ProtocolError
from dthreading.wire import sockets
from dthreading.wire.admin.backup_format import Backup, BackupDamaged
from dthreading.wire.sockets import AF_UNIX
from replicas.daemon.disk.damage_advice import (
    RUNBOOK,
    copy_cure,
    embedded_cure,
    explain_unusable_directory,
    is_embedded,
    server_cure,
)
from replicas.daemon.disk.data_directory import DirectoryDamaged
from replicas.daemon.disk.new_group import (
    describe_loss,
    describe_quarantine,
    make_group,
    mark_unfinished,
    require_empty,
    without_sessions,
)
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.settings.address import Address
from replicas.daemon.settings.options import STANDARD_INPUT, Options
from replicas.machine.bugs import Faults, NewerFormat, UnusableState, describe_error, is_bug
from replicas.machine.core import Machine
from replicas.machine.snapshot_trial import restore_leniently
from replicas.objects.fence_floors import restore_floor
from replicas.paxos.values import Configuration, Member
from replicas.recovery.salvage import (
    DirectoryContents,
    Salvaged,
    read_directory,
    require_can_continue,
    salvage_directory,
)

CONNECT_TIMEOUT_S: Final = 1.0
"""How long a member may take to accept a connection before it counts as lost."""


def run(options: Options) -> None:
    """Does what the options ask for, and prints the result.

    Raises:
        FatalError: a directory or backup is damaged, in use or not ours, or the operator did not confirm.
        OSError: a directory cannot be accessed.

    """
    try:
        _run_command(options)
    except UnusableState as error:
        advice = "Keep the data for a release without this bug, and restore an earlier backup"
        message = f"a bug in dthreading affects a part of this state that cannot be left out: {error}. {advice}"
        raise FatalError(ExitCode.FAILED, message) from None
    except (MemoryError, ImportError) as error:
        advice = "Check its memory and the installation of dthreading, and run the command again"
        raise FatalError(ExitCode.FAILED, f"this host has failed ({describe_error(error)}). {advice}") from None


def _run_command(options: Options) -> None:
    if options.check is not None:
        _check(options.check)
    if options.recover is not None:
        start = _start_command(options)
        _recover_unsafe(options.recover, options.data_dir, str(options.address), start, confirmed=options.confirmed)
    if options.recover_database:
        _recover_database(options.database, confirmed=options.confirmed)
    if options.restore is not None:
        if options.database:
            _restore_to_database(options.restore, options)
        else:
            _restore_to_directory(options.restore, options)
    if options.print_schema:
        from replicas.postgres.tables import SCHEMA  # noqa: PLC0415 - optional dependency

        _print(SCHEMA.rstrip())


# --- checking a directory


def _check(path: Path) -> None:
    """Prints what the data directory holds. Raises FatalError unless a replica would start with all its data."""
    try:
        contents = read_directory(path, include_unchosen=False)
        _print_contents(path, contents)
        require_can_continue(path, contents)
    except DirectoryDamaged as damage:
        cure = embedded_cure(path) if is_embedded(path) else server_cure(path)
        raise FatalError(damage.code, f"{damage} {cure}") from None
    except UnusableState as error:
        raise FatalError(ExitCode.DATA_GONE, explain_unusable_directory(error, path)) from None
    if contents.mark is not None:
        raise FatalError(ExitCode.DIVERGED, f"{path} must not be used any more: {contents.mark.message}")
    if contents.doubt is not None:
        cure = "Start it as before: it gets that write again if enough of the other members have it."
        raise FatalError(ExitCode.DATA_GONE, f"{contents.doubt} {cure} {RUNBOOK}")
    if contents.is_copy and len(contents.configuration.members) > 1:
        _print(f"{path} is a copy, on which a member does not start. {copy_cure(path)}")
    _print("no damage was found")


def _print_contents(path: Path, contents: DirectoryContents) -> None:
    durable = contents.durable
    machine = contents.machine
    members = ", ".join(map(_describe_member, contents.configuration.members))
    _print_owner(path, contents)
    _print(f"members, as far as it knows: {members} (epoch {contents.configuration.epoch})")
    if contents.snapshot is None:
        _print("snapshot: none")
    else:
        _print(f"snapshot: of slot {contents.snapshot.slot}, {contents.snapshot.size} bytes, verified")
    last = durable.entries[-1].slot if durable.entries else durable.snapshot_slot
    _print(
        f"log: slots {durable.snapshot_slot + 1} to {last}, of which those up to {durable.chosen} are known to be"
        " chosen"
    )
    if durable.doubtful:
        slots = ", ".join(map(str, sorted(durable.doubtful)))
        _print(f"written, but not readable any more, and to be learned again from the others: slots {slots}")
    _print(
        f"state at slot {machine.applied}: {len(machine.sessions)} sessions, {len(machine.registry.objects)} objects,"
        f" last fence {machine.fence}, digest {machine.digest.hex()}"
    )
    _print(*describe_quarantine(machine))


# --- recovering from a survivor


def _recover_unsafe(path: Path, new_dir: Path, address: str, start: str, *, confirmed: bool) -> None:
    """Makes a new group in `new_dir` from the survivor at `path`. Its only member listens at `address`."""
    require_empty(new_dir)
    now_s = int(time.time())
    damage = ""
    try:
        contents = _read_survivor(path)
        _print_consequences(path, contents)
    except DirectoryDamaged as error:
        damage = str(error)
    except UnusableState as error:
        damage = f"A bug in dthreading has made the state unusable in {path}: {error}."
    if damage:  # outside the handlers, whose exceptions keep the state that was read
        gc.unfreeze()  # `restore_machine` has exempted that state from collections
        salvaged = salvage_directory(path, address)
        contents = salvaged.contents
        _require_lost_majority(contents, can_start=False)
        _print_salvaged(path, damage, salvaged)
        # The last fences may be lost. If this host's clock is behind, only the files' time shows how high they were.
        now_s = max(now_s, int(salvaged.changed_at_s) + 1)
    fence = restore_floor(contents.machine.fence, now_s)
    _print_fence_floor(fence)
    if not confirmed:
        _ask_for_confirmation(contents.configuration)
    make_group(contents.machine, contents.configuration.cluster, fence, new_dir, address, contents.durable.promised)
    if is_embedded(path, address):
        _print(f"{new_dir} holds a new group of one. The embedded group uses it once it is in the place of {path}")
        return
    _print(f"{new_dir} holds a new group of one, and {path} is as it was. Start it:")
    _print_next_steps(start)


def _read_survivor(path: Path) -> DirectoryContents:
    """Reads a directory whose group has lost its majority. Raises as `read_directory` unless all of it is usable."""
    contents = read_directory(path, include_unchosen=True)
    require_can_continue(path, contents)
    _require_lost_majority(contents, can_start=contents.mark is None)
    if contents.doubt is not None:
        raise DirectoryDamaged(ExitCode.DATA_GONE, contents.doubt)
    return contents


def _require_lost_majority(contents: DirectoryContents, *, can_start: bool) -> None:
    """Refuses while a majority is reachable: two groups would run, each with its own clients and lock holders."""
    members = contents.configuration.members
    reachable = [member for member in members if member.id != contents.replica and _is_listening(member.address)]
    if not reachable:
        return
    votes = len(reachable)
    majority = f"they are a majority of the {len(members)} members"
    if can_start and contents.replica in contents.configuration.ids:
        votes += 1
        advice = f"and with this one {majority}, so start this one as before and nothing is lost"
    else:
        advice = f"and {majority}, so the group goes on without this one, which --join and --replace bring back"
    if votes >= contents.configuration.quorum:
        names = " and ".join(f"replica {_describe_member(member)}" for member in reachable)
        raise FatalError(
            ExitCode.REFUSED,
            f"nothing was done: {names} can be reached {advice}; if it is something else that answers there, stop"
            " that first",
        )


def _is_listening(text: str) -> bool:
    """Whether something listens at a member's address: a port file, a Unix socket or a TCP port."""
    address = Address.parse(text)
    try:
        if not address.path:
            socket.create_connection((address.host, address.port), CONNECT_TIMEOUT_S).close()
        elif not IS_POSIX or Path(address.path).is_file():
            sockets.read_port(address.path)
        else:
            with socket.socket(AF_UNIX) as connection:
                connection.settimeout(CONNECT_TIMEOUT_S)
                connection.connect(address.path)
    except OSError:  # also a name that no longer resolves
        return False
    return True


def _print_consequences(path: Path, contents: DirectoryContents) -> None:
    """Tells the operator what a recovery from this survivor keeps, and what it loses."""
    machine = contents.machine
    durable = contents.durable
    _print_owner(path, contents)
    _print_other_members(contents)
    _print(f"kept: everything up to slot {durable.chosen}, which is known to be decided")
    if machine.applied > durable.chosen:
        _print(
            f"kept as well: slots {durable.chosen + 1} to {machine.applied}, which were accepted here and perhaps never"
            " decided: a call that its caller never saw answered may have happened"
        )
    _print(
        f"lost: whatever the other members decided after slot {machine.applied}. Locks that were granted then may be"
        " granted again, and items that were taken then may be taken again; nobody can say how many"
    )


def _print_salvaged(path: Path, damage: str, salvaged: Salvaged) -> None:
    """Tells the operator what a recovery from this damaged directory keeps, and what it loses."""
    contents = salvaged.contents
    _print(damage)
    if salvaged.is_identified:
        _print_owner(path, contents)
    _print_other_members(contents)
    _print(
        "Damage may hide members. If any other member still runs, this makes a second group, and two programs can hold"
        " one lock. If another member has an undamaged directory, use that one"
    )
    _print(*salvaged.report)
    if len(contents.configuration.members) > 1:
        _print("lost: whatever the other members decided without this one; nobody can say how much")


def _print_other_members(contents: DirectoryContents) -> None:
    others = [_describe_member(member) for member in contents.configuration.members if member.id != contents.replica]
    _print(f"its other members: {', '.join(others) or 'none'}")
    if contents.mark is not None:
        _print(f"DO NOT TRUST IT if there is any other survivor: {contents.mark.message}")


def _ask_for_confirmation(configuration: Configuration | None) -> None:
    """Raises FatalError unless the operator accepts the loss."""
    if configuration is not None and len(configuration.members) > 1:
        _print(f"If any {configuration.quorum} members can still be started, do that instead. To go on, type: lose")
    else:
        _print("To go on, type: lose")
    if sys.stdin is None or sys.stdin.readline().strip() != "lose":
        raise FatalError(ExitCode.REFUSED, "nothing was done")


# --- recovering a database


def _recover_database(url: str, *, confirmed: bool) -> None:
    """Accepts the loss of a failover, or else replaces the group by one without the parts that a bug has damaged."""
    from replicas.recovery.database import DatabaseRecovery, LostCommits  # noqa: PLC0415 - optional dependency

    if lost_commits := LostCommits.find(url):
        _print(*lost_commits.report)
        if not confirmed:
            _ask_for_confirmation(None)
        lost_commits.accept()
        _print("the loss is accepted: start the servers as before")
        return
    recovery = DatabaseRecovery(url)
    _print(f"{recovery.database} holds the group {recovery.configuration.cluster}")
    _print(*recovery.report)
    _print_fence_floor(recovery.fence)
    if not confirmed:
        _ask_for_confirmation(recovery.configuration)
    copies = recovery.replace_group()
    _print(f"the former state is kept in the tables {', '.join(copies)}, which you can drop later")
    _print(f"{recovery.database} holds a new group: start its servers as before")


# --- restoring a backup


class _InputCutShort(FatalError):
    """The backup on standard input is incomplete. The new directory then stays marked as unfinished."""


class _PreparedBackup(NamedTuple):
    """A backup's state, ready to become a new group."""

    backup: Backup
    machine: Machine
    fence: int
    """The new group's fences start above this."""
    # These describe the state as it was backed up, for the report.
    slot: int
    session_count: int
    holder_count: int


def _restore_to_directory(path: Path, options: Options) -> None:
    """Makes a new group of one from the backup at `path`, with the data directory and the address of `options`."""
    new_dir = options.data_dir
    address = str(options.address)
    require_empty(new_dir)
    unmark = mark_unfinished(new_dir)
    try:
        prepared = _prepare_backup(path, allow_loss=options.allow_loss)
    except FatalError as error:
        if not isinstance(error, _InputCutShort):
            unmark()
        raise
    make_group(prepared.machine, prepared.backup.group, prepared.fence, new_dir, address)
    _print_restored(prepared)
    if is_embedded(new_dir, address):
        _print(f"{new_dir} holds a new group of one. It is the embedded group, so the next program starts it")
        return
    _print(f"{new_dir} holds a new group of one. Start it:")
    _print_next_steps(_start_command(options))


def _restore_to_database(path: Path, options: Options) -> None:
    """Makes a new group in an empty database from the backup at `path`."""
    prepared = _prepare_backup(path, allow_loss=options.allow_loss)
    from replicas.postgres import snapshots  # noqa: PLC0415 - optional dependency

    database = snapshots.restore(options.database, prepared.machine, prepared.backup.group, prepared.fence)
    _print_restored(prepared)
    _print(
        f"{database} holds a new group: start its servers with the same --database. Programs of the old"
        " group go\non with the new one where they find it at an address that they know."
    )


def _prepare_backup(path: Path, *, allow_loss: bool) -> _PreparedBackup:
    """Loads the backup, and ends all its sessions as if their leases had expired.

    Locks and permits are released, and an item whose delivery was not confirmed is back at the head of its queue.
    Objects that a bug has damaged are listed, and are left out only with `allow_loss`. The option `--yes` would not do
    for that, since scripts always pass it.
    """
    now_s = int(time.time())
    gc.disable()  # everything that is made here survives until exit
    backup = _read_backup(path)
    unloadable: Faults = {}
    machine = _load_state(backup, unloadable)
    slot = machine.applied
    session_count = len(machine.sessions)
    holder_count = sum(1 for session in machine.sessions.values() if session.holdings)
    machine, later_faults = without_sessions(machine, reload=lambda: _load_state(backup, unloadable))
    losses = describe_loss([*unloadable.values(), *later_faults])
    _print(*losses)
    if losses and not allow_loss:
        advice = "add --allow-loss to restore the rest"
        raise FatalError(ExitCode.REFUSED, f"nothing was done, since {backup.name} cannot be restored whole: {advice}")
    fence = restore_floor(machine.fence, max(now_s, backup.time_s))  # this host's clock may be behind
    return _PreparedBackup(backup, machine, fence, slot, session_count, holder_count)


def _print_restored(prepared: _PreparedBackup) -> None:
    backup = prepared.backup
    date = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(backup.time_s))
    _print(f"{backup.name} is a backup of the group {backup.group}, made on {date} at slot {prepared.slot}")
    _print(f"restored: {len(prepared.machine.registry.objects)} objects")
    _print(*describe_quarantine(prepared.machine))
    _print(
        f"ended: {prepared.session_count} sessions, of which {prepared.holder_count} held something, which is free now"
    )
    _print_fence_floor(prepared.fence)


def _open_backup(path: Path) -> Backup:
    if path != STANDARD_INPUT:
        return Backup.open(path)
    if sys.stdin is None or sys.stdin.isatty():
        raise FatalError(
            ExitCode.REFUSED, "a backup is not read from a terminal: redirect standard input, or name a file"
        )
    return Backup.read("standard input", sys.stdin.buffer)


def _read_backup(path: Path) -> Backup:
    try:
        return _open_backup(path)
    except OSError as error:
        raise FatalError(ExitCode.REFUSED, f"the backup {path} cannot be read: {error.strerror}") from None
    except ProtocolError as error:
        if path == STANDARD_INPUT and isinstance(error, BackupDamaged):
            raise _InputCutShort(ExitCode.REFUSED, str(error)) from None
        raise FatalError(ExitCode.REFUSED, str(error)) from None


def _load_state(backup: Backup, unloadable: Faults) -> Machine:
    """Loads the backup's state, and adds the parts that cannot be loaded to `unloadable`."""
    try:
        return restore_leniently(backup.state, unloadable)
    except Exception as error:
        if not is_bug(error) and not isinstance(error, NewerFormat):
            raise
        raise FatalError(
            ExitCode.REFUSED, f"{backup.name} holds no state of a group for this version: {error}"
        ) from None


# --- output that the commands share


def _describe_member(member: Member) -> str:
    return f"{member.id} at {member.address}"


def _print_owner(path: Path, contents: DirectoryContents) -> None:
    _print(f"{path} is that of replica {contents.replica} of the group {contents.genesis.cluster}")


def _print_fence_floor(fence: int) -> None:
    _print(f"fences continue above {fence}, so resources that check fences will reject former holders")


def _start_command(options: Options) -> str:
    """The command that starts the new group. It names the credentials, since the defaults may be another group's."""
    words: list[object] = ["--listen", options.listen, "--data-dir", options.data_dir]
    if options.address != options.listen:
        words += ["--advertise", options.address]
    if options.certificates:
        certificate, key, authority = options.certificates
        words += ["--tls-cert", certificate, "--tls-ca", authority, "--tls-names", options.names_file]
        words += ["--tls-key", key] if key else []
    if options.secret_file:
        words += ["--secret-file", options.secret_file]
    return shell_line("dthreading-server", *words)


def _print_next_steps(start: str) -> None:
    _print(
        f"  {start}\n"
        "Then let new replicas on empty data directories join it. Members of the old group are refused; its programs\n"
        "go on with the new one where they find it at an address that they know."
    )


def _print(*lines: str) -> None:
    """Prints the lines at once. Raises FatalError if standard output fails, as with a full disk or a closed pipe."""
    try:
        for line in lines:
            escape_unencodable_output()
            print(line, flush=True)  # noqa: T201 - the command's output
    except OSError as error:
        sys.stdout = None  # otherwise the interpreter flushes it again at exit, and complains
        raise FatalError(ExitCode.FAILED, f"what was found cannot be written: {error.strerror or error}") from None
