# SPDX-License-Identifier: Apache-2.0
"""Programs without servers: the setting `embedded`, and the warning for credentials that are not used."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.system.programs import Group, Program, Programs, end_embedded

Start = Callable[..., Program]

USE = """
def use():
    try:
        with threading.Lock(name="export"):
            say("works")
    except threading.WrongGroup as error:
        say("refused" if "DTHREADING_SERVERS" in str(error) else error)
"""


@pytest.fixture
def start_alone(start: Programs, tmp_path: Path) -> Iterator[Start]:
    """Starts a program that has the group's secret, but not its servers."""
    yield functools.partial(start, DTHREADING_SERVERS=None, XDG_STATE_HOME=str(tmp_path / "state"))
    end_embedded(tmp_path)


def test_each_kind_of_use_raises_and_starts_no_embedded_group(start_alone: Start, tmp_path: Path) -> None:
    program = start_alone(
        """
        import pickle
        import dthreading.asyncio as asyncio
        threading.configure(embedded=False, servers=None)
        jobs = queue.Queue()
        uses = [
            lambda: jobs.put(1),
            lambda: threading.Lock(name="a").acquire(blocking=False),
            lambda: asyncio.run(asyncio.Lock(name="a").acquire()),
            lambda: threading.Dict(name="b").get(1),
            lambda: threading.Group(namespace="other").Event(name="c").set(),
            lambda: threading.delete("a"),
            lambda: pickle.dumps(threading.Event(private=True)),
        ]
        for use in uses:
            try:
                say(uses.index(use), "returned", use())
            except threading.WrongGroup as error:
                assert all(cure in str(error) for cure in ("configure(", "DTHREADING_SERVERS", "client.toml"))
        """
    )
    program.ends()
    assert not (tmp_path / "state").exists()


def test_children_inherit_the_setting_and_private_objects_survive_a_fork(start_alone: Start) -> None:
    text = """
if __name__ == "__main__":
    import multiprocessing
    threading.configure(embedded=False)
    lock, jobs = threading.Lock(private=True), queue.Queue(private=True)
    for method in ("fork", "spawn"):
        child = multiprocessing.get_context(method).Process(target=use)
        child.start()
        child.join()
    with lock:
        jobs.put("private")
        say(jobs.get())
"""
    start_alone(USE + text).ends(says=("refused", "refused", "private"), complains="stay the parent's")


def test_servers_can_be_configured_after_the_error(start_alone: Start, group: Group) -> None:
    servers = group.environment()["DTHREADING_SERVERS"]
    program = start_alone(f"{USE}use(); threading.configure(servers={servers!r}); use()", DTHREADING_EMBEDDED="0")
    program.ends(says=("refused", "works"))


def test_servers_can_be_configured_after_a_refused_pickle(start_alone: Start, group: Group) -> None:
    text = f"""
        import pickle
        event = threading.Event(private=True)
        event.set()
        try:
            pickle.dumps(event)
        except threading.WrongGroup:
            threading.configure(servers={group.environment()["DTHREADING_SERVERS"]!r})
            say(pickle.loads(pickle.dumps(event)).is_set())
    """
    start_alone(text, DTHREADING_EMBEDDED="0").ends(says=("True",))


def test_other_groups_and_local_test_group_are_not_forbidden(start_alone: Start, group: Group) -> None:
    text = f"""
import pickle
from dthreading.testing import local
with local.group():
    use()
for other in threading.Group({group.environment()["DTHREADING_SERVERS"]!r}), threading.Group.embedded("render"):
    with pickle.loads(pickle.dumps(other.Lock(name="a"))):
        say("works")
use()
"""
    start_alone(USE + text, DTHREADING_EMBEDDED="0").ends(says=("works", "works", "works", "refused"))


def test_credentials_without_servers_cause_one_warning_unless_embedded_is_true(start_alone: Start) -> None:
    program = start_alone(f"{USE}use(); use()", options=("-W", "error"))
    program.ends(says=("works", "works"), complains="has a secret but no servers")
    assert len(program.complaints().splitlines()) == 1
    program = start_alone(f"{USE}use()", DTHREADING_SECRET_FILE=None, DTHREADING_TLS_CERT="/app.pem")
    program.ends(says=("works",), complains="has a certificate but no servers")
    start_alone(f"{USE}use()", DTHREADING_EMBEDDED="true").ends(says=("works",))
    start_alone(f"{USE}use()", DTHREADING_SECRET_FILE=None).ends(says=("works",))


@pytest.mark.parametrize(("options", "embedded", "line_count"), [(["--local"], "0", 0), ([], None, 1)])
def test_lock_command_warns_at_most_once(
    start: Programs, tmp_path: Path, options: list[str], embedded: str | None, line_count: int
) -> None:
    variables = {"DTHREADING_SERVERS": None, "DTHREADING_NAMESPACE": None, "DTHREADING_EMBEDDED": embedded}
    words = ["-m", "dthreading", "lock", *options, "report", "--", "true"]
    try:
        program = start.run(words, XDG_STATE_HOME=tmp_path / "state", **variables)
        program.ends(complains=None)
    finally:
        end_embedded(tmp_path)
    assert len(program.complaints().splitlines()) == line_count
