# SPDX-License-Identifier: Apache-2.0
"""The search for quotas that are nearly used up."""

import pytest

from replicas.machine import log_commands
from replicas.replica.admin import status
from replicas.replica.admin.status import name_largest_objects, nearly_used
from replicas.replica.clients.quota_limits import QuotaLimits
from tests.replicas.machine.harness import Bench


def test_session_quota_is_reported_only_in_namespaces_that_session_uses(bench: Bench) -> None:
    for namespace, size in [("shop", 900), ("mail", 450), ("mail", 450)]:
        queue = bench.open(namespace=namespace).attach("SimpleQueue", "jobs", namespace=namespace)
        queue.put(True, bytes(size), None, 1)
    quotas = nearly_used(bench.machine, QuotaLimits(queued_bytes_per_session_max=1000))
    assert [(quota["namespace"], quota["used"]) for quota in quotas] == [("shop", 900)]


def test_largest_objects_of_the_total_include_state_that_no_other_quota_counts(bench: Bench) -> None:
    for namespace, name in [("shop", "jobs"), ("mail", "jobs"), ("mail", "index")]:
        queue = bench.open(namespace=namespace).attach("SimpleQueue", name, namespace=namespace)
        queue.put(True, bytes(900 if namespace == "shop" else 100), None, 1)
    (index,) = (obj for obj in bench.machine.registry.objects.values() if obj.name == "index")
    index.add_footprint(100_000)  # as a replicated class counts its state
    (quota,) = nearly_used(bench.machine, QuotaLimits(total_bytes_max=100_000))
    assert not list(name_largest_objects(bench.machine, quota))  # a small state takes one step
    assert (quota["namespace"], quota["largest"]) == ("mail", ["index", "jobs"])


@pytest.mark.parametrize("limits", [QuotaLimits(objects_per_namespace_max=6), QuotaLimits(total_bytes_max=1)])
@pytest.mark.parametrize(("deleted", "largest"), [("", ["e", "a", "d"]), ("abe", ["d", "f"])])
def test_largest_objects_come_from_all_slices_unless_deleted_or_empty(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, limits: QuotaLimits, deleted: str, largest: list[str]
) -> None:
    monkeypatch.setattr(status, "COMPARED_AT_ONCE", 2)
    for name, size in {"a": 400, "b": 100, "c": 0, "d": 300, "e": 500, "f": 200}.items():
        queue = bench.open().attach("SimpleQueue", name)
        if size:
            queue.put(True, bytes(size), None, 1)
    (quota,) = nearly_used(bench.machine, limits)
    slices = name_largest_objects(bench.machine, quota)
    next(slices)
    for name in deleted:
        bench.do(log_commands.Delete("n", name))
    assert list(slices)
    assert quota["largest"] == largest
