# SPDX-License-Identifier: Apache-2.0
"""`dthreading delete`."""

from __future__ import annotations

from dthreading.wire.messages import Close
from tests.cluster import Cluster
from tests.dthreading.commands.harness import ask


def test_delete_reports_deleted_and_refuses_object_in_use() -> None:
    """What it refuses is as it was; and whoever asks for a deleted object gets a new one."""
    with Cluster(1) as cluster:
        with cluster.client() as client:
            client.open(60_000, label="holder.py")
            client.call(client.attach("Lock", "held"), "acquire", True, 1)
            client.call(client.attach("Event", "seen"), "is_set")
            client.call(client.attach("Event", "done"), "set")
            for name, why in ("held", "held by holder.py (session "), ("seen", "a program that runs has it"):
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
