# SPDX-License-Identifier: Apache-2.0
"""A report of an outage shows its variables without waiting for the group again."""

from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.system.programs import Programs

OUTAGE = """
    import contextlib, logging
    from unittest import mock
    from dthreading._client.transport import client, runtime
    logging.disable()
    flags = threading.Dict(name="flags")
    flags["checkout"] = "new"

    @contextlib.contextmanager
    def reporting_outage():
        say("connected")
        told()
        for _ in range(2):  # the first call may end together with its session
            with contextlib.suppress(threading.GroupUnreachable):
                flags["checkout"]
        with (
            mock.patch.object(client, "SAME_REPORT_S", 600),
            mock.patch.object(client.Client, "_wait", side_effect=lambda call, _: say("waited for", call)),
        ):
            yield
"""

BASKETS = """
from dthreading.objects import replicated

@replicated
class Basket(dict):
    def label(self, name, text):
        setattr(self, name, text)
"""

SHOWS = """
    from baskets import Basket
    from dthreading.objects import named

    jobs = queue.Queue(name="jobs")
    kinds = "Lock RLock Condition Semaphore Event ReadWriteLock List Set Namespace".split()
    objects = {kind: getattr(threading, kind)(name=kind) for kind in kinds}
    shown = [*objects.values(), threading.Barrier(2, name="both"), threading.Value(7, name="total"), flags, jobs]
    shown += [queue.SimpleQueue(name="simple"), jobs.queue, flags.keys(), flags.values(), flags.items()]
    printed = [flags, objects["List"], objects["Set"], objects["Namespace"], named("basket", Basket)]

    def texts():
        return [*map(repr, shown), *map(str, printed)]

    before = texts()
    with reporting_outage():
        say([repr(one) for one, text in zip(shown, before) if repr(one) == text])
        for one in printed:
            assert not hasattr(one, "awehoi234_wdfjwljet234_234wdfoijsdfmmnxpi492")  # rich asks this before `repr`
    with mock.patch.object(client.Client, "_wait", side_effect=InterruptedError) as wait:
        for one in printed:  # `str` has no text to fall back on, so it waits as long as any other read
            with mock.patch.object(client, "SAME_REPORT_S", 600), contextlib.suppress(InterruptedError):
                say(one)
    say([deadline.timeout for (_, deadline), _ in wait.call_args_list] == [3] * len(printed))
    client.SAME_REPORT_S, client.REPR_TIMEOUT_S_MIN = 0, 600
    say("reported")
    told()
    say(texts() == before, runtime.client().outage_s)
"""


@pytest.fixture
def one():
    with Cluster(1) as cluster:
        yield cluster


def test_repr_does_not_wait_after_a_failed_call_unlike_str_and_recovers(one: Cluster, tmp_path: Path) -> None:
    (tmp_path / "baskets.py").write_text(BASKETS)
    with Programs(one.client_environment(DTHREADING_NAMESPACE="reports"), tmp_path) as start:
        start.run(["-m", "dthreading.commands", "objects", "add", "baskets:Basket"]).process.wait()
        program = start(OUTAGE + SHOWS, DTHREADING_LEASE=3)
        program.hears("connected")
        one.kill()
        program.tell()
        program.hears("[]", "True", "reported")
        one.mend()
        program.tell()
        program.ends(says=("True 0.0",))


SENTRY = """
    import sentry_sdk

    class Printer(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            if event := envelope.get_event():
                say(*event["extra"].values())

    sentry_sdk.init(dsn="http://key@127.0.0.1:1/1", transport=Printer, default_integrations=False)
    sentry_sdk.set_extra("flags", flags)
    sentry_sdk.capture_message("healthy")
    with reporting_outage():
        sentry_sdk.capture_message("down")
"""


@pytest.mark.deep
def test_sentry_gets_items_from_healthy_group_and_repr_in_outage(one: Cluster, tmp_path: Path) -> None:
    pytest.importorskip("sentry_sdk")
    with Programs(one.client_environment(DTHREADING_NAMESPACE="reports"), tmp_path) as start:
        program = start(OUTAGE + SENTRY, DTHREADING_LEASE=3)
        program.hears("{'checkout': 'new'}", "connected")
        one.kill()
        program.tell()
        assert program.hears().endswith("name='flags': unknown>")
        program.ends()
