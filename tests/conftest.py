# SPDX-License-Identifier: Apache-2.0
"""The pytest configuration shared by all tests."""

from __future__ import annotations

import gc
import os
import signal
from collections.abc import Iterator

import pytest

from tests.addresses import reserved

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # As in whatever a shell has put into the background. The programs that tests start would inherit it, and Ctrl-C is
    # among what they are tested with.
    signal.signal(signal.SIGINT, signal.default_int_handler)

for name in [name for name in os.environ if name.startswith(("DTHREADING_", "XDG_")) and "_STORM_" not in name]:
    del os.environ[name]  # what is configured for the user's own programs is not meant for those that tests start


@pytest.fixture
def nobody() -> Iterator[str]:
    """An address that refuses whoever connects."""
    with reserved() as address:
        yield address


def pytest_collection_finish() -> None:
    """Thousands of tests stay to the end. Many of them run the collector, which need not look at them all each time."""
    gc.collect()
    gc.freeze()
