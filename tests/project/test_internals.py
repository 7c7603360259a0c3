# SPDX-License-Identifier: Apache-2.0
"""Tests reach the implementation of a public object only through `tests/internals.py`."""

from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]

ATTRIBUTE = "_dthreading_impl"

ALLOWED_USES = {
    # The attribute itself is their subject: one lists a handle's attributes, and the others imitate a handle.
    "dthreading/_client/handles/test_handle.py": 1,
    "system/situations/in_children.py": 1,
    "system/situations/rows/transactions.py": 1,
    # These have programs in strings, which run in other interpreters, and some of them on earlier releases.
    "system/asyncio/test_event_loops.py": 2,
    "system/asyncio/test_kept_locks.py": 4,
    "system/failures/test_embedded_nemesis.py": 1,
    "system/failures/test_stopped_processes.py": 2,
    "system/primitives/test_kept_locks.py": 2,
    "system/processes/test_fork_without_threads.py": 1,
    "system/processes/test_keyboard_interrupt.py": 1,
    "system/released/test_semaphores.py": 1,
}
"""How often each other file names the attribute. Lower a number when you remove a use."""


def test_only_listed_files_name_the_attribute_of_the_implementation() -> None:
    """Otherwise, renaming one private name breaks tests of unrelated subjects."""
    uses = {
        path.relative_to(TESTS).as_posix(): count
        for path in TESTS.rglob("*.py")
        if (count := path.read_text(encoding="utf-8").count(ATTRIBUTE))
    }
    del uses["internals.py"], uses["project/test_internals.py"]
    assert uses == ALLOWED_USES, f"use the functions of tests/internals.py in place of {ATTRIBUTE}"
