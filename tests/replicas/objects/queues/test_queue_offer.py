# SPDX-License-Identifier: Apache-2.0
"""`offer`: a put that can be undone, for coroutines."""

import pytest

from replicas.objects.queues import sorted_store
from tests.replicas.machine.harness import client_of


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
def test_undo_of_offer_finds_item_in_any_block(kind: str) -> None:
    ann, count = client_of(), 3 * sorted_store.BLOCK_MAX
    queue, undone = ann.attach(kind, "queue", 0, False), []
    for number in range(count):
        queue.offer(b"%d" % number, number % 7, 1)
        undone += [ann.last] * (number % 100 == 0)
    for call in undone:
        with pytest.raises(RuntimeError, match="undone"):
            ann.withdraw(call, undo=True)
    left = {int(queue.get(False)) for _ in range(queue.qsize())}
    assert left == {number for number in range(count) if number % 100}
    assert queue.state()[2] == len(left)


def test_undo_of_consumed_offer_compares_no_priorities() -> None:
    ann = client_of()
    queue = ann.attach("PriorityQueue", "queue", 0, False)
    queue.offer(b"number", 1, 1)
    offer = ann.last
    queue.get(False)
    queue.put(False, b"text", "a")
    with pytest.raises(RuntimeError, match="undone"):
        ann.withdraw(offer, undo=True)
    assert queue.get(False) == b"text"
