# SPDX-License-Identifier: Apache-2.0
"""Keeps the public name of the leader's secret in the database, so that a server without that secret does not start."""

from functools import partial

import psycopg

from replicas.daemon.database.dialing import SILENCE_S, reason
from replicas.daemon.database.tables import Tables
from replicas.daemon.disk.worker import JobThread
from replicas.daemon.process.exits import FatalError
from replicas.daemon.process.log_output import log
from replicas.daemon.process.loop import Loop

__all__ = ["SecretRecorder"]


class SecretRecorder:
    """Records the name of the leader's secret when it changes, and in each term, since a failover may have lost it."""

    def __init__(self, tables: Tables, thread: JobThread, loop: Loop) -> None:
        self._tables = tables
        self._thread = thread
        self._loop = loop
        self._recorded: tuple[int, str] | None = None  # the term and name that were last sent to the database

    def record_if_new(self, term: int, secret_names: list[str]) -> None:
        """Has the thread record the current secret's name, which is the first; "" if there is no secret.

        The leader calls this periodically. A failed write is repeated by the first call after SILENCE_S.
        """
        name = secret_names[0] if secret_names else ""
        if self._recorded != (term, name):
            self._recorded = term, name
            self._thread.run_then(partial(self._write, term, name), self._on_written)

    def _write(self, term: int, name: str) -> bool:
        """Records the name unless the term is over. Returns False after an error. Runs on the thread."""
        try:
            self._tables.record_secret(term, name)
        except (psycopg.Error, FatalError) as error:
            log.info("the name of the group's secret was not recorded in the database: %s", reason(error))
            return False
        return True

    def _on_written(self, has_succeeded: bool) -> None:
        if not has_succeeded:
            self._loop.call_later(SILENCE_S, self._allow_retry)

    def _allow_retry(self) -> None:
        self._recorded = None
