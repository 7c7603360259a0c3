# SPDX-License-Identifier: Apache-2.0
"""Tells the user which objects are shared without a name, and which are private.

With DTHREADING_EXPLAIN, `report` prints one line for each place whose lock, semaphore, event or queue goes into the
group without a name. Fork hooks get here, and a log handler or `sys.stderr` may use the very object that is reported.
So `report` takes no lock, and writes directly to the file descriptor.

A `NameWarning` reports an object that no other process shares by name: not at all, by a `PrivateNameWarning`, or by an
error, as configured.
"""

import contextlib
import os
import sys
import warnings
from types import CodeType
from typing import Any, Final, NamedTuple

from dthreading._client.kinds import KINDS, Family
from dthreading._client.settings import config
from dthreading._client.settings.config import naming_mode
from dthreading.errors import AmbiguousName

# --- DTHREADING_EXPLAIN

IS_ON: Final = config.flag(config.EXPLAIN_VARIABLE, os.environ.get(config.EXPLAIN_VARIABLE), default=False)

PLACES_MAX: Final = 1000
"""The most places that a process reports and remembers, since a program may generate code without end."""


class Reason(NamedTuple):
    """Why an object is in the group, and how to keep it in its process."""

    cause: str
    remedy: str
    users: str = "Forked children and receivers of its pickle"

    @property
    def advice(self) -> str:
        """The remedy as a sentence."""
        return f"If it is for one process only, {self.remedy}."


TOP_LEVEL: Final = Reason(
    "it is at the top of a module or class",
    "pass private=True, and otherwise name=",
    "All processes that load the file",
)
FORK: Final = Reason("its process has forked", "use the standard library's class, or start processes with spawn")
PICKLE: Final = Reason("it was pickled or copied", "leave it out in __getstate__")
SHARED_LOCK: Final = Reason("its lock is shared", "give it a private lock")
OPTION: Final = Reason("its kind or an option needs the group", "use the standard library's class")
CALL: Final = Reason("a call needs the group, such as fence, task_from or a transaction", "avoid that call")

_reported: Final[dict[tuple[str, str], object]] = {}
"""The place and class of each report. It is a dict because `setdefault` tests and adds in one step."""


def source_place(module_globals: dict[str, Any], code: CodeType, line: int) -> str:
    """The place of a constructor call, for a later report. It is empty if no report is wanted."""
    if not IS_ON:
        return ""
    module = module_globals.get("__name__")
    if _is_ours(module):
        return ""
    if code.co_filename.startswith("<"):  # typed or generated code, such as the `__init__` of a dataclass
        return f"{code.co_filename}:{line} in {module}"
    return f"{code.co_filename}:{line}"


def _is_ours(module: object) -> bool:
    return str(module).partition(".")[0] == "dthreading"


def reason_for_new(kind: str, attribute: str) -> Reason:
    """Returns why an object of that kind is in the group from the start. `attribute` is that of its `Name`."""
    if attribute:
        return TOP_LEVEL
    return SHARED_LOCK if kind == "Condition" else OPTION


def report(cls: Any, place: str, reason: Reason) -> None:
    """Writes the line for an instance of `cls`, unless `place` is empty or has had that line."""
    family = KINDS[cls._dthreading_kind].family
    if not place or family is Family.CONTAINER or len(_reported) >= PLACES_MAX:
        return
    name = cls.__name__
    subject = "Condition" if name in {"Lock", "RLock"} else name  # a condition and its lock get one line
    claim = object()
    if _reported.setdefault((place, subject), claim) is not claim:
        return
    copies = "its items are pickled, " if family is Family.QUEUE else ""
    line = (
        f"dthreading: {place}: {name} is in the group because {reason.cause}."
        f" {reason.users} share it, {copies}and calls can be round trips. {reason.advice}\n"
    )
    if sys.__stderr__ is not None:
        with contextlib.suppress(OSError, ValueError):  # it is closed
            os.write(sys.__stderr__.fileno(), line.encode(errors="backslashreplace"))


# --- PrivateNameWarning

type SiteKey = tuple[int, int]
"""Identifies a call site by the id of its code and the offset of the call. It is only used as a key."""


class PrivateNameWarning(UserWarning):
    """Warns that an object without a name is private, so other processes that run the same code do not share it.

    The object was created in a place, such as a function, where each execution creates a new one. Pass `name=` to share
    the object, or `private=True` to confirm that it should be private.
    """

    __module__ = "dthreading"


class NameWarning(NamedTuple):
    """A `PrivateNameWarning` that has yet to be issued, with the place where the private object was made."""

    message: str
    filename: str
    line: int
    module: str
    registry: dict[Any, Any]
    """The module's `__warningregistry__`."""
    call: SiteKey
    """The call site, as it is recorded in `warned_sites`."""

    def issue(self) -> None:
        """Warns or, in strict mode, raises. The warnings registry shows it once per call site."""
        if naming_mode() == "strict":
            raise AmbiguousName(f"{self.filename}:{self.line}: {self.message}")
        warnings.warn_explicit(
            self.message, PrivateNameWarning, self.filename, self.line, module=self.module, registry=self.registry
        )
        warned_sites.add(self.call)


warned_sites: Final[set[SiteKey]] = set()
"""The call sites that were warned about. Their further objects are made on the fast path, `names.private_site`."""
