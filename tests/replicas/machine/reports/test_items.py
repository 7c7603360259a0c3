# SPDX-License-Identifier: Apache-2.0
"""The list of objects, which `why`, `locks` and the live page show, gives the ids and lanes of the workers' items."""

from dthreading.wire.kinds.queue_items import LABEL_BYTES_MAX
from dthreading.wire.messages import Query
from replicas.machine.reports.inspection import JOBS_CHARS_MAX, JOBS_MAX
from replicas.replica.admin.ages import Ages, Observer
from tests.replicas.machine.harness import client_of


def jobs_of_holders(labels, *gets, redeliver=False):
    client = client_of()
    jobs = client.attach("Queue", "jobs", 0, redeliver)
    for item_id, lane in labels:
        jobs.put_labelled(True, b"item", None, 1, 0, (item_id, lane, 1, False))
    for most, block in gets:
        jobs.get_many(False, 1, most, block)
    (shown,) = Observer(Ages(), None, 0, tuple).answer(client.bench.machine, Query(1, "locks", ())).value
    return [holder.get("jobs") for holder in shown["holders"]]


def test_each_block_is_listed_with_its_own_items():
    labels = [(b"7", b"ann"), (b"", b"bob"), (b"\xff", b"")]
    assert jobs_of_holders(labels, (1, 11), (2, 12)) == ["id '7', lane 'ann'", r"lane 'bob'; id '\\xff'"]


def test_item_of_get_is_listed_while_the_queue_stores_it():
    assert jobs_of_holders([(b"7", b"")], (1, 0), redeliver=True) == ["id '7'"]
    assert jobs_of_holders([(b"7", b"")], (1, 0)) == [None]


def test_long_and_many_ids_are_cut():
    (long,) = jobs_of_holders([(b"x" * LABEL_BYTES_MAX, b"")], (1, 11))
    assert len(long.removesuffix(" ...")) == JOBS_CHARS_MAX
    (many,) = jobs_of_holders([(b"%d" % number, b"") for number in range(JOBS_MAX + 1)], (99, 11))
    assert many.endswith(f"id '{JOBS_MAX - 1}' ...")


def test_long_id_does_not_push_the_lane_out():
    (text,) = jobs_of_holders([(b"https://example.org/" + b"x" * 300, b"example.org")], (1, 11))
    assert text.endswith("x...', lane 'example.org'")
