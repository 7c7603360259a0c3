# SPDX-License-Identifier: Apache-2.0
"""The search for quotas that are nearly used up."""

from __future__ import annotations

from replicas.replica.admin.quota_report import nearly_used
from replicas.replica.clients.quota_limits import QuotaLimits
from tests.replicas.machine.harness import Bench


def test_session_quota_is_reported_only_in_namespaces_that_session_uses(bench: Bench) -> None:
    for namespace, size in [("shop", 900), ("mail", 450), ("mail", 450)]:
        queue = bench.open(namespace=namespace).attach("SimpleQueue", "jobs", namespace=namespace)
        queue.put(True, bytes(size), None, 1)
    quotas = nearly_used(bench.machine, QuotaLimits(queued_bytes_per_session_max=1000))
    assert [(quota["namespace"], quota["used"]) for quota in quotas] == [("shop", 900)]
