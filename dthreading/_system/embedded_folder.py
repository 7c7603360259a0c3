# SPDX-License-Identifier: Apache-2.0
"""The layout of the embedded group's folder, on which its clients and its replica have to agree."""

import os

__all__ = ["EmbeddedFolder"]


class EmbeddedFolder:
    """The paths in the folder. They are strings, since clients use them and pathlib is slow to import."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        prefix = os.path.join(path, "")  # noqa: PTH118
        self.socket = f"{prefix}socket"
        self.log = f"{prefix}log"
        """The replica's messages."""
        self.data = f"{prefix}replica"
        """The replica's data directory."""
        self.lock = f"{self.data}{os.sep}lock"
        """Has the pid of the replica that has last locked the data."""
        self.marks = f"{prefix}marks"
        """Has a file for each session: see `wire/session_marks.py`."""
        self.call_logs = f"{prefix}call-logs"
        """Has a file for each busy queue: see `wire/call_log.py`."""
        self.version = f"{prefix}version"
        """Has that replica's release."""
        self.starting = f"{prefix}starting"
        """An empty file. That replica may listen already, but has not served a session yet, as while it replays."""
        self.marker = f"{prefix}dthreading-embedded"
        """An empty file, which tells this folder from one in which a server's data directory has the same name."""
        self.no_named_data = f"{prefix}no-named-data"
        """An empty file, which the replica keeps for as long as the group has no named data."""
        self.unchosen = f"{prefix}unchosen"
        """An empty file. The group began after the host's name had changed, and nobody had asked for a new one."""
