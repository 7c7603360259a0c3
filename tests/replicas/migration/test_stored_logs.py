# SPDX-License-Identifier: Apache-2.0
"""Today's code replays the logs of every release to the replies and the state that the release itself reached."""

import pytest

from tests.replicas.migration.stored_logs import difference, logs_of
from tests.system.released.revisions import RELEASES


@pytest.mark.parametrize("release", RELEASES)
def test_logs_of_release_give_its_replies_and_its_state(release: str) -> None:
    """A new release needs its logs: see `recording`."""
    logs = logs_of(release)
    assert logs
    differences = {log.name: found for log in logs if (found := difference(log))}
    assert not differences, "keep the former behaviour below a new machine version"
