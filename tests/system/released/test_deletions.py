# SPDX-License-Identifier: Apache-2.0
"""Programs of this release and of 0.11.0, which deletes by a query, delete objects while their group is upgraded."""

from __future__ import annotations

import pytest

from tests.system.released import revisions
from tests.system.released.groups import group, upgraded, wait_for_newest_machine_version

pytestmark = pytest.mark.deep

DELETER = """
    import dthreading, dthreading.queue, itertools, threading as plain
    is_asked = plain.Event()
    def listen():
        while True:
            told()
            is_asked.set()
    plain.Thread(target=listen, daemon=True).start()
    for number in itertools.count():
        was_asked = is_asked.is_set()
        name = f"{PROGRAM} {number}"
        dthreading.queue.Queue(name=name).put(number)
        while True:
            try:
                dthreading.delete(name)
                break
            except dthreading.GroupUnreachable:
                time.sleep(0.05)
        assert dthreading.queue.Queue(name=name).qsize() == 0
        if was_asked:
            is_asked.clear()
            say("deleting")
"""


def test_deletions_go_on_during_rolling_upgrade_and_then_become_calls(unpacked, start):
    release = unpacked(revisions.RELEASES["0.11.0"])
    with group(release, 3) as cluster:
        trees = {"old": release, "new": revisions.ROOT}
        deleters = [start(cluster, tree)(DELETER.replace("{PROGRAM}", age)) for age, tree in trees.items()]

        def check_progress():
            for deleter in deleters:
                deleter.tell("are you there?")
                deleter.hears("deleting")

        for node in cluster.nodes:
            check_progress()
            upgraded(cluster, node)
        wait_for_newest_machine_version(cluster)
        check_progress()
        # Only the call needs a session.
        only_deletes = "import dthreading; say(dthreading.delete('nothing')); told()"
        start(cluster, revisions.ROOT)(only_deletes).hears("False")
        cluster.until(lambda: cluster.leader().ask("status")["sessions"] == len(deleters) + 1)
