# SPDX-License-Identifier: Apache-2.0
"""Advises `--total-mb-max` to the operator of a replica that has a memory limit.

The option has no default, since a backlog at rest may fit far beyond the advised value. The embedded group gets no
advice: it shares its limit with a program, and has no operator.
"""

from __future__ import annotations

from dthreading.wire.admin.status import ReplicaStatus
from replicas.daemon.process.log_output import log
from replicas.daemon.process.memory_limit import MB, fitting_mb, memory_limit_mb
from replicas.daemon.settings.options import Options
from replicas.replica.admin.quota_report import REPORTED_FROM
from replicas.replica.core import Replica

__all__ = ["MemoryAdvice"]


class MemoryAdvice:
    """Compares the quotas and the data with the memory limit that the process had at its start."""

    def __init__(self, options: Options) -> None:
        self._options = options
        needs_advice = options.total_mb_max is None and not options.embedded
        self._limit_mb = memory_limit_mb() if needs_advice else None

    def warn_of_quotas(self, core: Replica) -> None:
        """Logs a warning if even one namespace may store more than fits."""
        total_mb = self._total_mb(core)
        if total_mb is not None and total_mb < self._options.queued_mb_max:
            log.warning(
                "the quotas allow more data than fits the memory limit of %d MiB, so a backlog can get this replica"
                " killed: start it with --total-mb-max %d",
                self._limit_mb,
                total_mb,
            )

    def facts(self, core: Replica) -> ReplicaStatus:
        """The part of the status that reports data near or above the advised value."""
        total_mb = self._total_mb(core)
        if total_mb is None or core.machine.registry.total.bytes < REPORTED_FROM * total_mb * MB:
            return {}
        return {"advised_total_mb": total_mb}

    def _total_mb(self, core: Replica) -> int | None:
        if self._limit_mb is None:
            return None
        is_single = core.paxos.configuration.ids == (core.paxos.replica,)
        return fitting_mb(self._limit_mb, is_single=is_single, has_disk=not self._options.memory)
