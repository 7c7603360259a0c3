# SPDX-License-Identifier: Apache-2.0
"""The one setting that lengthens randomised tests: with TEST_SCALE=10 in the environment they try ten times as much."""

import os
from typing import Final

_setting = os.environ.get("TEST_SCALE") or "1"
if not _setting.isdecimal() or int(_setting) < 1:
    raise ValueError(f"TEST_SCALE must be a whole number of at least 1, not {_setting!r}")

SCALE: Final = int(_setting)
"""The factor by which a test multiplies its usual number of seeds, cases or seconds."""
