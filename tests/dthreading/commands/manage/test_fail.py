# SPDX-License-Identifier: Apache-2.0
"""`dthreading fail`, and `show` and `retry` with --id."""

import json

import pytest

import dthreading.queue


def test_operator_shows_stops_and_retries_one_job(command, shop):
    jobs = dthreading.queue.Queue(name="jobs", keep_results=60)
    jobs.put("item", id="inv-1", lane="ann")
    with jobs.task():
        assert command("show", "jobs", "--id", "inv-1").out == "id: inv-1\nstate: running\nattempt: 1\nlane: ann\n"
        said = "moved the job 'inv-1' to the failed items of Queue 'jobs' of shop\n"
        assert command("fail", "jobs", "--id", "inv-1", "--reason", "hung\x1b") == (0, said, "")
    assert r"error: hung\x1b" in command("show", "jobs", "--id", "inv-1").out
    assert json.loads(command("retry", "jobs", "--id", "inv-1", "--json").out)["count"] == 1
    with jobs.task():
        dthreading.queue.current_job().set_result("charged")
    shown = json.loads(command("show", "jobs", "--id", "inv-1", "--json").out)
    assert (shown["state"], shown["error"], shown["result"]["text"]) == ("done", None, "'charged'")


def test_failed_job_of_a_forgotten_queue_is_shown_and_retried(command, shop):
    with shop.client("producer") as producer:
        jobs = dthreading.queue.Queue(name="jobs")
        jobs.put("item", id="a", lane="ann")
        jobs.fail("a", "no")
    shop.lose(producer)
    assert command("show", "jobs", "--id", "a").out == "id: a\nstate: failed\nattempt: 0\nlane: ann\nerror: no\n"
    assert command("retry", "jobs", "--id", "a").out.startswith("moved 1 failed item")


@pytest.mark.parametrize("verb", ["show", "fail", "retry"])
def test_unknown_or_invalid_id_is_refused(command, jobs, verb):
    books = dthreading.Dict({"a": 1}, name="books")
    assert len(books) == 1
    for name, job_id, error in ("jobs", "x", "with the id 'x'"), ("jobs", "", "empty"), ("books", "a", "has no jobs"):
        code, _, said = command(verb, name, "--id", job_id)
        assert (code, error in said) == (2, True), said
