# SPDX-License-Identifier: Apache-2.0
"""A forced release and `Condition.wait_for`, with the previous release on either side or on neither."""

import pytest

from tests.system.released.groups import group, typed
from tests.system.released.revisions import ROOT

HOLDER = """
    data = threading.Dict(name="data")
    try:
        with threading.RLock(name="report"):
            say("holds")
            told()
            threading.Event(name="later").is_set()  # its answer comes after any notice
            data["author"] = "former holder"
    except threading.LockLost:
        say("written" if data else "refused")
"""

WAITER = """
    import time
    from dthreading._client.transport import runtime

    def report_session():
        client = runtime.client()
        while not any(call.parked_at for call in client.service.session.pending):
            time.sleep(0.01)
        say(client.session)

    changed = threading.Condition(name="changed")
    with changed:
        first = changed.fence
        threading.Thread(target=report_session).start()
        changed.wait_for(lambda: changed.fence > first)
    say("went on")
"""


@pytest.mark.parametrize("older", ["neither", "client", "replica"])
def test_change_after_forced_release_is_refused(previous_release, start, older):
    with group(previous_release if older == "replica" else ROOT, 1) as cluster:
        holder = start(cluster, previous_release if older == "client" else ROOT)(HOLDER)
        holder.hears("holds")
        typed(cluster, ROOT, "release", "--force", "report")
        holder.tell()
        holder.ends(says=("refused",))


def test_wait_for_outlasts_its_session_on_previous_replicas(previous_release, start):
    with group(previous_release, 1) as cluster:
        waiter = start(cluster, ROOT)(WAITER)
        assert cluster.leader().ask("end", int(waiter.hears()), "a test")
        waiter.ends(says=("went on",), complains=None)
