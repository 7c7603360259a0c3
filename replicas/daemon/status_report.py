# SPDX-License-Identifier: Apache-2.0
"""What `dthreading status` shows of a replica: its own state, and what only its shell knows."""

from __future__ import annotations

import contextlib
import os
import shutil
from typing import TYPE_CHECKING, Any

from replicas import __version__
from replicas.replica.queries import role_of
from replicas.storage.disk import LOCK_NAME

if TYPE_CHECKING:
    from pathlib import Path

    from replicas.daemon.settings.options import Options
    from replicas.replica.core import Replica
    from replicas.storage import MemoryStorage, Storage

__all__ = ["disk_bytes", "disk_free", "is_gone", "situation", "status"]


def status(options: Options, storage: Storage | MemoryStorage, core: Replica | None) -> dict[str, Any]:
    """What is found out only when somebody asks. `core` is None while the replica is in no group yet."""
    assert storage.identity is not None
    return {
        **({} if core is None else core.status()),
        "incarnation": storage.identity.incarnation,
        "zone": options.zone,
        "version": __version__,
        "shows": True,  # it knows the questions of the page
        "serves_page": options.page is not None,
        "durable": bool(options.database) or not options.memory,
        "disk_bytes": 0 if options.memory else disk_bytes(options.data_dir),
        "log_bytes": storage.log_bytes,
    }


def situation(options: Options, storage: Storage | MemoryStorage, core: Replica | None) -> dict[str, Any]:
    """The rest, which costs so little that it is looked at every second: its disk, and its place in the group."""
    about: dict[str, Any] = {
        "address": str(options.address),
        "directory": "" if options.memory else os.fsencode(options.data_dir).decode("utf-8", "backslashreplace"),
        "directory_gone": not options.memory and is_gone(options.data_dir),
        "disk_free": None if options.memory else disk_free(options.data_dir),
        "snapshot_bytes": storage.snapshot.size if storage.snapshot is not None else 0,
    }
    if core is None:
        role, servers = "joining" if options.join else "forming", list(map(str, options.cluster))
        return about | {"replica": options.replica, "role": role, "leader": None, "cluster": "", "servers": servers}
    paxos = core.paxos
    return about | {
        "replica": paxos.replica,
        "role": role_of(paxos),
        "leader": paxos.leader,
        "cluster": paxos.configuration.cluster,
        "servers": list(core.servers),
        "ids": [member.id for member in paxos.configuration.members],
    }


def is_gone(directory: Path) -> bool:
    """Whether what this process holds open cannot be found there any more: it was removed, moved or replaced."""
    try:
        return (directory / LOCK_NAME).read_bytes().strip() != b"%d" % os.getpid()
    except FileNotFoundError:
        return True
    except OSError:  # there is no descriptor left to read it with
        return False


def disk_bytes(directory: Path) -> int:
    """What the directory's few files take, segments made ahead included; as far as it can be looked at now."""
    total = 0
    with contextlib.suppress(OSError):  # it was moved away, or there is no descriptor left to read it with
        for path in directory.iterdir():
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_blocks * 512
    return total


def disk_free(directory: Path) -> int | None:
    """What may still be written there; None when that cannot be found out now."""
    try:
        return shutil.disk_usage(directory).free
    except OSError:
        return None
