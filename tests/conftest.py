# SPDX-License-Identifier: Apache-2.0
"""The pytest configuration shared by all tests."""

from __future__ import annotations

import gc
import importlib.util
import os
import signal
from collections.abc import Iterator

import pytest

from tests.addresses import reserved

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell makes background jobs ignore SIGINT. The programs that tests start would inherit that, and some of them
    # are tested with Ctrl-C.
    signal.signal(signal.SIGINT, signal.default_int_handler)

for name in [name for name in os.environ if name.startswith(("DTHREADING_", "XDG_"))]:
    del os.environ[name]  # the user's own settings must not reach the programs that tests start

if importlib.util.find_spec("hypothesis"):
    from hypothesis import HealthCheck, settings
    from hypothesis.internal.conjecture import providers

    # Each property test gets the same examples in every run, however slow the machine is.
    settings.register_profile(
        "seeded", derandomize=True, database=None, deadline=None, suppress_health_check=[HealthCheck.too_slow]
    )
    settings.load_profile("seeded")
    if hasattr(providers, "_get_local_constants"):
        # Otherwise Hypothesis mixes in the constants of whichever modules the earlier tests have imported.
        providers._get_local_constants = lambda: providers._local_constants


@pytest.fixture
def nobody() -> Iterator[str]:
    """An address that refuses connections."""
    with reserved() as address:
        yield address


@pytest.fixture(autouse=True, scope="module")
def _freeze_survivors() -> None:
    """Freeze the collected tests and what earlier files have left, so that each `gc.collect` need not scan them."""
    gc.collect()
    gc.freeze()
