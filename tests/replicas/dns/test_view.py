# SPDX-License-Identifier: Apache-2.0
"""The line in which a replica sends the membership to its DNS process."""

import select

import pytest

from replicas.daemon.settings.placement import GROUP_SIZES
from replicas.dns.view import ReachableMember, View


@pytest.mark.parametrize("host", ["192.0.2.1", "2001:db8::1", "büro", "two\nlines"])
def test_view_round_trips_as_one_line(host: str) -> None:
    view = View("1f", 7, (ReachableMember(3, host, 7450),), leads=True)
    (line,) = view.line().splitlines(keepends=True)
    assert line.endswith(b"\n")
    assert View.of_line(line) == view
    assert View.of_line(line).nodes[0].host == host


def test_view_of_largest_group_fits_one_atomic_pipe_write() -> None:
    nodes = tuple(ReachableMember(2**31 + number, "h" * 253, 65535) for number in range(max(GROUP_SIZES)))
    assert len(View("f" * 16, 2**31, nodes, leads=False).line()) <= select.PIPE_BUF


def test_node_str_puts_ipv6_address_in_brackets() -> None:
    assert [str(ReachableMember(1, host, 7450)) for host in ("one", "2001:db8::1")] == [
        "one:7450",
        "[2001:db8::1]:7450",
    ]
