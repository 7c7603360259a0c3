# SPDX-License-Identifier: Apache-2.0
"""What `dthreading status` says during a rolling upgrade."""

from __future__ import annotations

from dthreading.commands.show.diagnosis import upgrade_warning
from tests.dthreading.commands.show.test_diagnosis import member, told


def test_upgrade_warning_is_empty_when_members_have_one_version() -> None:
    silent = {"address": "c:1", "member": True, "error": "timed out"}
    assert upgrade_warning([member("a:1", machine_version=4), member("b:1", machine_version=4), silent]) == ""
    assert upgrade_warning([]) == ""


def test_upgrade_warning_counts_waiting_calls_and_is_no_problem() -> None:
    answers = [member("a:1", machine_version=4, waiting_for_upgrade=3), member("b:1", machine_version=2), member("c:1")]
    assert upgrade_warning(answers) == (
        "an upgrade is in progress: 3 calls of replicated classes wait until it is finished. Upgrade b:1 and c:1"
    )
    assert told(*answers) == []
