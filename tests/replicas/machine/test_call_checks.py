# SPDX-License-Identifier: Apache-2.0
"""Which operations a machine version has, and which refusals carry that version."""

import pytest

from dthreading.wire.classes.program import Program
from dthreading.wire.versions import MACHINE_VERSION
from replicas.classes.worker_messages import CallOutcome
from replicas.machine.log_commands import Define
from replicas.migration.versions import LISTINGS_SINCE, VERSION_IN_ERRORS_SINCE
from tests.replicas.machine.harness import bench_of, client_of
from tests.replicas.objects.test_user_object import CLASS, call, ran, step


@pytest.mark.parametrize(
    ("version", "details"), [(VERSION_IN_ERRORS_SINCE - 1, ()), (VERSION_IN_ERRORS_SINCE, (VERSION_IN_ERRORS_SINCE,))]
)
def test_operation_of_another_kind_is_refused_with_the_version(version: int, details: tuple[int, ...]) -> None:
    client = client_of(version)
    with pytest.raises(TypeError):
        client.attach("Lock", "l").qsize()
    assert client.heard[-1].value == ("type", "a Lock has no operation 'qsize'", details)


def test_parked_call_is_refused_with_the_version() -> None:
    bench = bench_of()
    bench.do(Define("n", 2, Program(CLASS, ()).encode(), replaces=False))
    pending = call(bench.open().attach("Object", "cart", CLASS, b""))
    ran(bench, step(CallOutcome.REFUSED, pending, ("type", "no such method")))
    assert pending.client.heard[-1].value == ("type", "no such method", (MACHINE_VERSION,))


def test_operation_of_a_later_version_is_refused_in_older_logs() -> None:
    client = client_of(LISTINGS_SINCE - 1)
    queue = client.attach("Queue", "q", 0, False)
    with pytest.raises(TypeError, match="no operation 'peek_all'"):
        queue.peek_all()
