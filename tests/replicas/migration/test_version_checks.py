# SPDX-License-Identifier: Apache-2.0
"""The stored logs guard the old rules: without any one check of the machine version, some log gives another result."""

from collections import defaultdict
from typing import Final
from unittest.mock import patch

import pytest

from replicas.migration import versions
from tests.replicas.migration.stored_logs import StoredLog, difference, logs_of
from tests.replicas.migration.version_checks import Check, all_checks, switching_off
from tests.system.released.revisions import RELEASES

pytestmark = pytest.mark.deep

UNGUARDED: Final = {
    # They matter only once the code of an object has a bug.
    "base.is_untrusted: BLAME_SINCE",
    "locks.dropped: BLAME_SINCE",
    "quarantine.blame: BLAME_SINCE",
    "quarantine.settle: BLAME_SINCE",
    # It changes nothing, since there are no runs below that version.
    "registry._make: NOTES_SINCE",
    # It decides what a leader proposes, and not what an entry does.
    "adoption._compress_some: CLASSES_SINCE",
    # It decides only whether a replica warns of an entry that had no effect. A stored log does not record warnings.
    "renumbered.is_stale: CONVERTED_SINCE",
    # They decide what an audit compares, which is neither a reply nor a part of the state.
    "audit._object_image: FREE_TEXTS_SINCE",
    "audit._session_image: FREE_TEXTS_SINCE",
}


def all_logs() -> list[StoredLog]:
    return [log for release in RELEASES for log in logs_of(release)]


def test_each_check_of_the_machine_version_is_needed_by_a_log() -> None:
    logs_by_check: defaultdict[Check, list[StoredLog]] = defaultdict(list)
    met: set[Check] = set()
    with switching_off(met.add):  # which returns None, so all stay on
        for log in all_logs():
            assert difference(log) is None
            while met:
                logs_by_check[met.pop()].append(log)

    unguarded = set()
    for check in all_checks():
        with switching_off(check.__eq__):
            if not any(map(difference, logs_by_check[check])):
                unguarded.add(str(check))
    assert unguarded == UNGUARDED, "add a log to `directed_logs`"


@pytest.mark.parametrize("table", [versions._KINDS, versions._OPERATIONS], ids=["kinds", "operations"])
def test_version_of_each_kind_and_operation_is_needed_by_a_log(table: dict[str, int]) -> None:
    unguarded = set()
    for name, since in table.copy().items():
        older = (log for log in all_logs() if log.version < since)
        naming_it = (log for log in older if any(name.encode() in value for _, value in log.entries))
        with patch.dict(table, {name: 0}):
            if not any(map(difference, naming_it)):
                unguarded.add(name)
    assert not unguarded, "add a call to `directed_logs`, as in `operations_of_version_12`"
