# SPDX-License-Identifier: Apache-2.0
"""A batch on its way through a pool's queue, and on to a runner."""

import pickle

import pytest

from dthreading.futures._messages import CallBatch, SplitCall
from dthreading.futures._pool_queues import AddressedBatch, parse_item

START = bytes(10_000)


@pytest.mark.parametrize(
    ("last", "copies"), [(SplitCall(START, b"c"), 1), (SplitCall(b"x" * len(START), b"c"), 3), (b"c", 2)]
)
def test_runner_gets_callable_once_if_all_calls_share_it(last, copies):
    calls = [SplitCall(START, b"a"), SplitCall(START, b"b"), last]
    item = AddressedBatch(b"address.", CallBatch(0, calls, None, "/")).as_item()
    received = parse_item(pickle.loads(pickle.dumps(item)))
    for_runner = pickle.dumps(received.batch)
    assert (received.address, received.owner) == (b"address.", None)
    assert pickle.loads(for_runner).calls == list(map(bytes, calls))
    assert len(for_runner) // len(START) == copies
