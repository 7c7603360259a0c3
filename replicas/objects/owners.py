# SPDX-License-Identifier: Apache-2.0
"""The owners of unnamed and private objects, and how long each has been without a session.

An owner is a *run* of a module, a *process* whose session has ended, or a namespace. A namespace owns the unnamed
objects of test runs, of clients of release 0.3.0, and of all clients below machine version 5.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, field
from typing import Final

from replicas.objects.base import Replicated

__all__ = ["UNUSED_US_MAX", "Owner", "Owners", "is_namespace", "is_process", "process_key", "run_key"]

UNUSED_US_MAX: Final = 24 * 3600 * 1_000_000
"""How long objects are kept that nobody uses: longer than a night. A paused process and a dead one look the same."""

LOSSES_MAX: Final = 20_000
"""The most losses that are remembered for absent processes, most of which never return. Each takes 400 bytes."""


def run_key(namespace: str, module: str) -> str:
    """The key of a module's run."""
    return f"{namespace}\0{module}"


def process_key(token: str) -> str:
    """The key of a process."""
    return f"\0\0{token}"


def is_process(key: str) -> bool:
    """Whether it is the key of a process."""
    return key.startswith("\0\0")


def is_namespace(key: str) -> bool:
    """Whether it is neither a run's nor a process's."""
    return "\0" not in key


@dataclass(slots=True)
class Owner:
    """It exists while it has sessions or objects."""

    sessions: int = 0
    epoch: int = 0
    """The slot in which a session last joined, which makes any Reset or Finish proposed earlier stale."""
    programs: tuple[str, ...] = ()
    """The latest programs that were part of a run."""
    objects: dict[int, Replicated] = field(default_factory=dict)


class Owners(dict[str, Owner]):
    """All owners, by key."""

    def __init__(self) -> None:
        super().__init__()
        self.idle: dict[str, int] = {}
        """The epochs of those that have no session."""
        self.finished: OrderedDict[str, int] = OrderedDict()
        """Those of them whose processes are taken to have ended, with the group's time of that; the oldest first."""
        self.losses: OrderedDict[tuple[str, str, str], tuple[int, str]] = OrderedDict()
        """By process, namespace and name: the number of the object that the process knew, and why it is gone."""

    def join(self, key: str, slot: int) -> None:
        """A session begins to count for that owner."""
        known = self.get(key)
        if known is None:
            known = self[key] = Owner()
        known.sessions += 1
        known.epoch = slot
        self.idle.pop(key, None)
        self.finished.pop(key, None)

    def leave(self, key: str) -> bool:
        """The inverse of `join`. Returns whether it was the last session, and has left objects."""
        known = self[key]
        assert known.sessions > 0
        known.sessions -= 1
        self._check_idle(key)
        return key in self.idle

    def disown(self, key: str, obj: Replicated) -> None:
        """Takes the object from that owner."""
        del self[key].objects[obj.number]
        self._check_idle(key)

    def _check_idle(self, key: str) -> None:
        known = self[key]
        if known.sessions:
            return
        if known.objects:
            self.idle[key] = known.epoch
        else:
            self.idle.pop(key, None)
            self.finished.pop(key, None)
            del self[key]

    def find_idle(self) -> None:
        """Computes `idle` after a restore."""
        self.idle = {key: known.epoch for key, known in self.items() if not known.sessions}

    def run_of(self, namespace: str, name: str) -> str:
        """The run for a new unnamed object: that of the innermost module in its name. "" if none has one."""
        while name and run_key(namespace, name) not in self:
            name, _, _ = name.rpartition(".")
        return run_key(namespace, name) if name else ""

    def has_overdue(self, now_us: int) -> bool:
        """Whether the first of `finished` has been so for UNUSED_US_MAX."""
        return now_us - next(iter(self.finished.values()), now_us) >= UNUSED_US_MAX

    def note_loss(self, process: str, obj: Replicated, reason: str) -> None:
        """Remembers what to tell that process if it does not find the object again. One without data is no loss."""
        if obj.fault is None and obj.is_initial():
            return
        self.losses[process, obj.namespace, obj.name] = obj.number, reason
        if len(self.losses) > LOSSES_MAX:
            self.losses.popitem(last=False)
