# SPDX-License-Identifier: Apache-2.0
"""Tells operators which items a queue's workers have, and gives items' ids and lanes as text."""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from dthreading.wire.admin.answers import ShownHolder
from dthreading.wire.admin.contents import ItemDetails, name_text
from dthreading.wire.admin.listing import label_text
from replicas.objects.kinds.queues.deliveries import Delivery
from replicas.objects.kinds.queues.simple_queue import SimpleQueue

__all__ = ["add_jobs", "details_of", "kept_deliveries"]

JOBS_MAX: Final = 10
"""How many of a holder's items are examined. One answer may list thousands of holders, each with a batch."""

JOBS_CHARS_MAX: Final = 200
"""The length at which a holder's ids and lanes are cut, so that the answer fits into a frame."""


def details_of(queue: SimpleQueue, serial: int) -> ItemDetails:
    """Returns the id and the lane of an item, if it has them. They are never cut, since scripts use them."""
    labels = queue.contents.labels
    label = None if labels is None else labels.get(serial)
    details = ItemDetails()
    if label is None:
        return details
    lane, *_ = label.former or (label.lane,)  # a failed item is in no lane, but a retry returns it to its former one
    if label.id:
        details["id"] = _sendable(label.id)
    if lane:
        details["lane"] = _sendable(lane)
    return details


def _sendable(name: bytes) -> str | bytes:
    try:
        return name.decode()
    except UnicodeDecodeError:
        return name


def kept_deliveries(queue: SimpleQueue, session: int) -> Iterator[Delivery]:
    """The deliveries to a session whose items the queue stores until they are done, the oldest first."""
    deliveries = queue.contents.deliveries
    taker = deliveries.takers.get(session)
    return filter(deliveries.keeps, taker.items.values() if taker else ())


def add_jobs(holder: ShownHolder, queue: SimpleQueue, deliveries: Iterable[Delivery]) -> None:
    """Adds the ids and lanes of the first items in these deliveries to their holder, as fields and as text."""
    serials = (entry.serial for delivery in deliveries for entry in delivery.entries)
    items = list(filter(None, (details_of(queue, serial) for serial in islice(serials, JOBS_MAX))))
    if not items:
        return
    text = "; ".join(map(_job_text, items))
    if len(text) > JOBS_CHARS_MAX or next(serials, None) is not None:
        text = f"{text[:JOBS_CHARS_MAX]} ..."
    holder["items"], holder["jobs"] = items, text


def _job_text(item: ItemDetails) -> str:
    """Like `label_text`, but shortens a long id, such as a URL, so that there is room left for the lane."""
    item_id, room = name_text(item.get("id", "")), JOBS_CHARS_MAX // 2
    if "lane" in item and len(item_id) > room:
        item = {**item, "id": f"{item_id[:room]}..."}
    return label_text(item)
