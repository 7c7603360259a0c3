# SPDX-License-Identifier: Apache-2.0
"""`dthreading show`, against an in-process group."""

import datetime as dt
import json

import pytest

import dthreading
import dthreading.queue
from tests.cluster import Cluster
from tests.dthreading.commands.harness import ask, entry


def test_queue_is_shown_with_its_failed_items_and_stays_as_it_is(command, jobs):
    *lines, reason, title, delayed = command("show", "jobs", "--limit", 1).out.splitlines()
    assert (title, delayed.partition(" at ")[0]) == ("Delayed:", "  'later' (due")
    head = "Queue 'jobs' of shop has 2 queued, 3 unfinished, 1 failed, 1 delayed"
    assert lines == [head, "  'a'", "  ... and 1 more", "Failed:", "  'bad'"]
    assert reason.startswith("    OSError: no database\\x1b[2J (in this process")
    shown = json.loads(command("show", "jobs", "--json").out)
    assert [row["value"] for row in shown["items"]] == jobs.get_many(9) == ["a", "b"]
    assert shown["failed"][0]["reason"] == "OSError: no database\x1b[2J"


def test_ids_and_lanes_are_shown_in_every_state(command, shop):
    jobs = dthreading.queue.Queue(name="jobs")
    for number in range(3):
        jobs.put(f"job {number}", id=number, lane="änn")
    jobs.put_many(["plain", "too"], delay=3600)
    jobs.put("later", id="\x1b", delay=7200)
    with jobs.task():
        raise dthreading.queue.Fail("no")
    with jobs.task():
        text, shown = command("show", "jobs").out, json.loads(command("show", "jobs", "--json").out)
    labels = {part: [(row.get("id"), row.get("lane")) for row in shown[part]] for part in shown if part != "object"}
    assert labels == {
        "failed": [("0", "änn")],
        "running": [("1", "änn")],
        "items": [("2", "änn")],
        "delayed": [(None, None), (None, None), ("\x1b", None)],
    }
    assert "  'job 2' (id '2', lane 'änn')\nRunning:\n  'job 1' (id '1', lane 'änn')\n    held by this process" in text
    assert "  'later' (id '\\x1b') (due at " in text


def test_running_items_without_ids_are_shown_up_to_the_limit(command, shop):
    jobs = dthreading.queue.Queue(name="jobs")
    jobs.put_many("abcd")
    jobs.get()  # the queue does not store this one
    with jobs.tasks(3):
        _, title, item, _, more = command("show", "jobs", "--limit", 1).out.splitlines()
    assert (title, item, more) == ("Running:", "  'b'", "  ... and 2 more")


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue", "SimpleQueue"])
def test_items_are_shown_in_the_order_of_their_delivery(command, shop, kind):
    jobs = getattr(dthreading.queue, kind)(name="jobs")
    for item in (2, 3, 1):
        jobs.put(item)
    rows = json.loads(command("show", "jobs", "--json").out)["items"]
    assert [row["value"] for row in rows] == [jobs.get() for _ in range(3)]


def test_delayed_items_are_shown_in_the_order_of_their_times(command, shop):
    jobs = dthreading.queue.PriorityQueue(name="jobs")
    jobs.put_many([1, 2], delay=7200)
    jobs.put(3, delay=3600)
    assert jobs.empty()
    rows = json.loads(command("show", "jobs", "--json", "--limit", 2).out)["delayed"]
    assert [row["value"] for row in rows] == [3, 1]
    assert round((rows[1]["due"] - rows[0]["due"]) / 3600) == 1


def test_large_item_is_shown_by_its_size(command, shop):
    dthreading.queue.Queue(name="jobs").put(bytearray(20_000_000))
    assert ", 200000" in command("show", "jobs").out


@pytest.mark.parametrize(
    ("key", "text"),
    [("1", "'text'"), ("2", "'int'"), ("(1, 'a')", "[1]"), ("'2'", None), ("a b", "'\\x1b'"), ("(", None)],
)
def test_key_is_text_or_else_a_literal(command, shop, key, text):
    len(dthreading.Dict({"1": "text", 1: "int", 2: "int", (1, "a"): [1], "a b": "\x1b"}, name="it"))
    assert command("show", "it", key)[:2] == ((0, f"{text}\n") if text else (2, ""))


def test_containers_are_listed(command, shop):
    len(dthreading.Dict({"a": dt.date(2020, 1, 1), True: None}, name="dict"))
    len(dthreading.List(["x", "y", "z"], name="list"))
    len(dthreading.Set({7}, name="set"))
    assert command("show", "dict").out.splitlines()[1].startswith("  'a': <pickled datetime.date, ")
    assert command("show", "dict").out.endswith("  True: None\n")
    assert command("show", "list", "--limit", 2).out.endswith("3 entries\n  0: 'x'\n  1: 'y'\n  ... and 1 more\n")
    assert command("show", "list", "-1").out == "'z'\n"
    assert command("show", "set").out == "Set 'set' of shop has 1 entry\n  7\n"


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["lock"], "neither a queue nor a container"),
        (["jobs", "key"], "has no keys"),
        (["jobs", "--limit", 1001], "between 1 and 1000"),
    ],
)
def test_wrong_object_or_argument_is_refused(command, fake_group, words, message):
    fake_group.objects = [entry("lock"), entry("jobs", "Queue", size=1, unfinished=1)]
    result = command("show", *words)
    assert result.code == 2
    assert message in result.err


def test_grant_confines_show_purge_and_retry_to_its_namespaces(tmp_path):
    with Cluster(1, memory=True) as cluster, cluster.client() as client:
        client.open(600_000)
        for namespace in ("shop", "bank"):
            client.call(client.attach("Queue", "jobs", 0, False, 1, namespace=namespace), "put", True, b"m\x07")
        grant = tmp_path / "grant"
        grant.touch(0o600)
        grant.write_text(ask(cluster, "grant", "--role", "operator", "--namespace", "shop").stdout)
        variables = {"DTHREADING_SECRET_FILE": str(grant), "DTHREADING_NAMESPACE": "shop"}
        for verb in ("show", "purge", "retry"):
            refused = ask(cluster, verb, "jobs", "--namespace", "bank", **variables)
            assert (refused.returncode, refused.stdout) == (2, ""), refused.stderr
            assert "and not for 'bank'" in refused.stderr
        assert ask(cluster, "show", "jobs", **variables).stdout.endswith("  7\n")
        assert ask(cluster, "purge", "jobs", **variables).stdout == "purged 1 item from Queue 'jobs' of shop\n"


@pytest.mark.parametrize("name", ["caf\udce9.txt", "caf\\udce9.txt", "é" * 512], ids=["Latin-1", "backslash", "long"])
def test_id_and_lane_in_json_are_those_that_were_put(command, shop, monkeypatch, name):
    monkeypatch.setattr("replicas.machine.reports.inspection.ANSWER_BYTES", 100)
    jobs = dthreading.queue.Queue(name="jobs")
    jobs.put("scan", id=name, lane=name)
    (row,) = json.loads(command("show", "jobs", "--json").out)["items"]
    assert (row["id"], row["lane"]) == (name, name)
    assert f"(id {name!r}, lane {name!r})" in command("show", "jobs").out
    assert jobs.cancel(row["id"])


def test_why_gives_the_ids_and_lanes_of_running_jobs_as_fields(command, shop, fake_group):
    fake_group.answer("where", ())
    jobs = dthreading.queue.Queue(name="jobs")
    for name in "caf\udce9", "b", "c":
        jobs.put("scan", id=name, lane=f"lane {name}")
    with jobs.task(), jobs.tasks(2):
        single, batch = json.loads(command("why", "jobs", "--json").out)["object"]["holders"]
    assert (single["id"], single["lane"]) == ("caf\udce9", "lane caf\udce9")
    assert batch["items"] == [{"id": "b", "lane": "lane b"}, {"id": "c", "lane": "lane c"}]
