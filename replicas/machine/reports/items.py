# SPDX-License-Identifier: Apache-2.0
"""Tells operators which items a queue's workers have, and gives items' ids and lanes as text."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from dthreading.wire.admin.contents import ItemDetails
from dthreading.wire.admin.listing import label_text
from dthreading.wire.kinds.labels import LABEL_BYTES_MAX
from replicas.objects.kinds.queues.deliveries import Delivery
from replicas.objects.kinds.queues.simple_queue import SimpleQueue

__all__ = ["details_of", "jobs_text", "kept_deliveries"]

JOBS_MAX: Final = 10
"""How many of a holder's items are examined. One answer may list thousands of holders, each with a batch."""

JOBS_CHARS_MAX: Final = 200
"""The length at which a holder's ids and lanes are cut, so that the answer fits into a frame."""


def details_of(queue: SimpleQueue, serial: int, bytes_max: int = LABEL_BYTES_MAX) -> ItemDetails:
    """Returns the id and the lane of an item, if it has them, each cut to `bytes_max`."""
    labels = queue.contents.labels
    label = None if labels is None else labels.get(serial)
    details = ItemDetails()
    if label is None:
        return details
    lane, *_ = label.former or (label.lane,)  # a failed item is in no lane, but a retry returns it to its former one
    if label.id:
        details["id"] = label.id[:bytes_max].decode(errors="backslashreplace")
    if lane:
        details["lane"] = lane[:bytes_max].decode(errors="backslashreplace")
    return details


def kept_deliveries(queue: SimpleQueue, session: int) -> Iterator[Delivery]:
    """The deliveries to a session whose items the queue stores until they are done, the oldest first."""
    deliveries = queue.contents.deliveries
    taker = deliveries.takers.get(session)
    return filter(deliveries.keeps, taker.items.values() if taker else ())


def jobs_text(queue: SimpleQueue, deliveries: Iterable[Delivery]) -> str:
    """The ids and lanes of the first items in these deliveries; "" if they have none."""
    serials = (entry.serial for delivery in deliveries for entry in delivery.entries)
    text = "; ".join(filter(None, (label_text(details_of(queue, serial)) for serial in islice(serials, JOBS_MAX))))
    if text and (len(text) > JOBS_CHARS_MAX or next(serials, None) is not None):
        return f"{text[:JOBS_CHARS_MAX]} ..."
    return text
