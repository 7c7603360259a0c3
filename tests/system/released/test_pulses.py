# SPDX-License-Identifier: Apache-2.0
"""Links between today's replicas and those of 0.10.0, which send no pulses and expect none."""

from __future__ import annotations

import pytest

from tests.silent_proxy import ProxiedGroup
from tests.system.released import revisions

pytestmark = pytest.mark.deep


def test_only_the_silent_links_between_new_replicas_are_replaced(unpacked):
    """Meanwhile the links to and from the old replica outlast a whole wait for pulses."""
    cluster = ProxiedGroup(3)
    cluster.terms.environment |= revisions.environment(unpacked(revisions.RELEASES["0.10.0"]))
    with cluster:
        cluster.wait_until_linked()
        cluster.terms.environment |= revisions.environment(revisions.ROOT)
        old = cluster.wait_until_ready()  # only a leader looks at an `Accepted`
        first, second = (replica for replica in cluster.replicas if replica is not old)
        for replica in first, second:
            assert replica.stop() == 0
            replica.start()
            cluster.wait_until_linked()
        marks = {replica: len(replica.log()) for replica in cluster.replicas}

        def lines_about_links(replica):
            return [line for line in replica.log()[marks[replica] :].splitlines() if " link" in line]

        first.site.proxy.silence()
        cluster.until(lambda: any("linked to replica" in line for line in lines_about_links(second)))
        cluster.wait_until_ready()
        assert all(f"replica {first.number} at" in line for line in lines_about_links(second))
        assert lines_about_links(first) == lines_about_links(old) == []
