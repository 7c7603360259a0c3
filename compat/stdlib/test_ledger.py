# SPDX-License-Identifier: Apache-2.0
"""The ledger refers only to classes that exist."""

import compat.stdlib.test_asyncio
import compat.stdlib.test_locks
import compat.stdlib.test_managers
import compat.stdlib.test_queues  # noqa: F401 - decorating their classes is what counts
from compat.stdlib.ledger import unused


def test_no_entry_is_left_over() -> None:
    """An entry for a class that no longer exists would be misleading. test_futures.py checks its own entries."""
    assert not {key for key in unused() if not key.startswith("test_concurrent_futures.")}
