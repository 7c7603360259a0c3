# SPDX-License-Identifier: Apache-2.0
"""The rules for items that come back to their queue, which replicas, clients and private queues share."""

from typing import Final

__all__ = ["FAILED_ARGUMENTS", "FAILED_SUFFIX", "RETURNS_TO_TAIL"]

RETURNS_TO_TAIL: Final = 3
"""An item that has come back this often goes to the tail. One or two crashes may have other causes than the item."""

FAILED_SUFFIX: Final = ".failed"
"""Added to a queue's name, it names the queue of its failed items."""

FAILED_ARGUMENTS: Final = (0, False)
"""That queue has no `maxsize`, and does not redeliver."""
