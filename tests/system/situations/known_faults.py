# SPDX-License-Identifier: Apache-2.0
"""The pairs that fail today, as patterns of their ids. Each line goes when its fault is fixed.

A pair whose reason ends with "hangs" is not run; `--runxfail` runs all.
"""

KNOWN_FAULTS: dict[str, str] = {
    "interrupt-*": "several faults, of which one hangs",
    "lost_hold-asyncio.*": "a task that swallows its cancellation hangs",
    "cancel_in_loop-asyncio.[DNVA]*": "a deferred cancellation comes after the next call, or hangs",
    "cancel_in_loop-asyncio.List-*": "a deferred cancellation comes after the next call, or hangs",
    "cancel_in_loop-awaited.*": "a deferred cancellation comes after the next call, or hangs",
}
