# SPDX-License-Identifier: Apache-2.0
"""`dthreading delete`."""

import io
import json
import sys

import pytest

import dthreading
from dthreading.objects import named
from dthreading.objects.ready import Claim
from dthreading.wire.messages import Close
from replicas.objects.ready_made import NO_TAKER
from tests.cluster import Cluster
from tests.dthreading.commands.harness import ask, entry


def test_delete_reports_deleted_and_refuses_object_in_use() -> None:
    with Cluster(1) as cluster:
        with cluster.client() as client:
            client.open(60_000, label="holder.py")
            client.call(client.attach("Lock", "held"), "acquire", True, 1)
            client.call(client.attach("Event", "seen"), "is_set")
            client.call(client.attach("Event", "done"), "set")
            for name, why in ("held", "held by holder.py (session "), ("seen", "a running program has opened it"):
                refused = ask(cluster, "delete", name)
                assert refused.returncode == 2
                assert "' of test is in use (" + why in refused.stderr
            assert "held" in ask(cluster, "locks").stdout
            forced = ask(cluster, "delete", "--force", "held")
            assert (forced.returncode, forced.stdout) == (0, "deleted Lock 'held' of test\n")
            client.say(Close(client.session))
        cluster.until(lambda: not cluster.leader().ask("status")["sessions"])
        assert ask(cluster, "delete", "done", "--namespace", "elsewhere").returncode == 2
        assert ask(cluster, "delete", "done", "--namespace", "test").stdout == "deleted Event 'done' of test\n"
        again = ask(cluster, "delete", "done")
        assert again.returncode == 2
        assert "there is no object of the name 'done'" in again.stderr


def test_delete_of_ambiguous_name_requires_namespace() -> None:
    """Two projects may have an object of one name."""
    with Cluster(1) as cluster, cluster.client() as client:
        client.open(60_000)
        for namespace in ("shop", "mill"):
            client.call(client.attach("Event", "orders", namespace=namespace), "set")
        refused = ask(cluster, "delete", "orders", "--force")
        assert refused.returncode == 2
        assert "there are 2 objects of the name 'orders'" in refused.stderr
        assert ask(cluster, "delete", "orders", "--force", "--namespace", "mill").returncode == 0
        assert [known["namespace"] for known in cluster.leader().ask("locks")] == ["shop"]


@pytest.mark.parametrize(
    ("typed", "is_terminal", "code"), [("Y\n", True, 0), ("\n", True, 2), ("", True, 2), ("y\n", False, 2)]
)
def test_delete_in_other_namespace_needs_confirmation_at_terminal(
    command, fake_group, monkeypatch, typed, is_terminal, code
) -> None:
    fake_group.objects = [entry("orders", namespace="mill")]
    fake_group.answer("delete", True)
    monkeypatch.setattr(sys, "stdin", io.StringIO(typed))
    sys.stdin.isatty = lambda: is_terminal
    assert command("delete", "orders").code == code
    assert [query[1] for query in fake_group.queries] == (["record", "delete"] if code == 0 else [])


def test_delete_of_object_that_has_just_gone_is_refused(command, fake_group) -> None:
    fake_group.objects = [entry("orders")]
    fake_group.answer("delete", False)
    assert command("delete", "orders") == (2, "", "dthreading: Lock 'orders' of shop no longer exists\n")


def test_delete_says_what_it_discards_and_takes_failed_items_along(command, shop, jobs) -> None:
    jobs.get()
    said = command("delete", "jobs", "--force").out
    assert said == "deleted Queue 'jobs' of shop, and discarded 1 queued, 1 running, 1 delayed, 1 failed\n"
    assert not shop.machine.registry.objects
    dthreading.Dict(name="prices").update(a=1, b=2)
    assert json.loads(command("delete", "prices", "--force", "--json").out)["discarded"] == {"entries": 2}


@pytest.mark.parametrize(("seconds", "until"), [(3600, "2"), (float("inf"), "further notice")])
def test_taken_claim_is_shown_and_deleted_only_by_force(command, shop, seconds, until) -> None:
    for label in ("first.py", "second.py"):
        with shop.client(label) as program:
            named("export", Claim).take(seconds)
        shop.lose(program)
    assert command("why", "export").out.startswith(f"Claim 'export' of shop is taken by first.py until {until}")
    claim = shop.machine.registry.objects["shop", "export"]
    rows, claim.taker = list(claim.dump_rows()), NO_TAKER
    claim.load_row(rows[-1])  # as from a snapshot
    assert "is in use (taken by first.py until " in command("delete", "export").err
    assert command("delete", "export", "--force").code == 0
