# SPDX-License-Identifier: Apache-2.0
"""Records in the embedded group's folder whether the group has named data.

A container that is created again gets a new host name, and with it a new folder. Its programs are refused if a former
folder has data that they would miss (see `discovery/embedded.py`). A client cannot read the log, so it goes by an empty
file, which exists while the group has no such data. A missing file is always safe, since it can only cause a refusal.

The file is kept up to date while the replica runs, because a step of `docker build` kills it without notice.
"""

import contextlib
from pathlib import Path
from typing import Final

from dthreading._system.embedded_folder import EmbeddedFolder
from replicas.storage.disk import sync_directory

__all__ = ["NamedDataRecord"]

CREATIONS_MAX: Final = 20
"""How often the file may be created in quick succession. After that, it is created at most once for each `tick`.

Each removal costs a sync, and a busy queue may become empty after every job. But the record of a short script, whose
replica may be killed as soon as it exits, must not be late.
"""


class NamedDataRecord:
    """The file that says that the group in `folder` has no named data."""

    def __init__(self, folder: Path) -> None:
        self._path = Path(EmbeddedFolder(folder).no_named_data)
        self._exists = self._path.exists()
        self._creations_left = CREATIONS_MAX

    def update(self, *, has_data: bool) -> None:
        """Removes or creates the file. New data must be reported before any client learns that it is stored."""
        if has_data and self._exists:
            with contextlib.suppress(OSError):  # if the disk has failed, the write of the data fails too
                self._path.unlink(missing_ok=True)
                self._exists = False
                sync_directory(self._path.parent)
        elif not has_data and not self._exists and self._creations_left:
            self._creations_left -= 1
            with contextlib.suppress(OSError):
                self._path.touch(0o600)
                self._exists = True

    def tick(self) -> None:
        """Allows one more creation of the file. To be called several times a second."""
        self._creations_left = min(self._creations_left + 1, CREATIONS_MAX)
