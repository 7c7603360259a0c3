# SPDX-License-Identifier: Apache-2.0
"""`task_from` in real processes: what operators see, and queues that a grant or a quota refuses."""

import pytest

from tests.cluster import Cluster
from tests.command_runner import run
from tests.system.programs import Group, Programs

pytestmark = pytest.mark.deep

QUEUES = """
    high, low = queue.Queue(name="high"), queue.Queue(name="low")

    def work(*queues):
        try:
            with queue.task_from(*queues) as (source, job):
                say(source.name, job)
        except threading.DThreadingError as error:
            say(type(error).__name__, error)
"""


def test_why_shows_all_queues_of_a_waiter(start, group):
    worker = start(QUEUES + "    work(high, low)")
    group.until_waiting("low", 1)
    shown = run(["-m", "dthreading.commands", "why", "low"], group.environment()).stdout
    assert "in task_from('high', 'low')" in shown
    start(QUEUES + "    low.put('job')").ends()
    worker.ends(says=("low job",))


def test_queue_outside_grant_refuses_whole_call(start, group, tmp_path):
    words = ["grant", "--namespace", group.namespace, "--secret-file", str(group.cluster.secret_file)]
    grant = tmp_path / "grant"
    grant.touch(0o600)
    grant.write_text(run(["-m", "dthreading.commands", *words], {}).stdout)
    pickling = "import pickle; say(pickle.dumps(queue.Queue(name='foreign')).hex())"
    pickled = start(pickling, DTHREADING_NAMESPACE="another").hears()
    program = """
    import pickle
    foreign = pickle.loads(bytes.fromhex(sys.argv[1]))
    high.put("job")
    work(high, foreign)
    work(foreign, high)
    work(high, low)
    """
    worker = start(QUEUES + program, pickled, DTHREADING_SECRET_FILE=str(grant))
    for _ in range(2):
        error = worker.hears()
        assert error.startswith("NotAllowed")
        assert "another" in error
    worker.hears("high job")


def test_queues_over_quota_are_refused_until_there_is_room(tmp_path):
    program = """
    high.put("job")
    for name in "ab":
        queue.Queue(name=name).put("filler")
    third = queue.Queue(name="third")
    work(high, low, third)
    for name in "ab":
        threading.delete(name)
    work(high, low, third)
    """
    cluster = Cluster(1, memory=True)
    cluster.nodes[0].program = "tests.system.primitives.few_objects_server"
    with cluster, Programs(Group(cluster, "narrow").environment(), tmp_path) as start:
        worker = start(QUEUES + program)
        assert worker.hears().startswith("LimitExceeded objects_per_namespace_max = 3")
        worker.hears("high job")
