# SPDX-License-Identifier: Apache-2.0
"""Programs without servers: the setting `embedded`, and the signs that servers were meant."""

import functools
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.system.programs import Group, Program, Programs, end_embedded
from tests.system.project_layouts import Layout

CONNECTION = ("DTHREADING_SERVERS", "DTHREADING_SECRET_FILE")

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


@pytest.mark.parametrize(
    ("variables", "sign"),
    [
        ({}, "was given a secret"),
        ({"DTHREADING_SECRET_FILE": None, "DTHREADING_TLS_CERT": "/app.pem"}, "was given a certificate"),
        ({"DTHREADING_SECRET_FILE": None, "DTHREADING_SERVER": "127.0.0.1:1"}, "variable DTHREADING_SERVER is set"),
    ],
)
def test_sign_of_servers_refuses_each_use_until_the_embedded_group_is_chosen(
    start_alone: Start, variables: dict[str, str | None], sign: str
) -> None:
    text = f"""
        import dthreading.asyncio as asyncio
        jobs = queue.Queue()
        uses = [
            lambda: jobs.put(1),
            lambda: threading.Lock(name="a").acquire(blocking=False),
            lambda: asyncio.run(asyncio.Lock(name="b").acquire()),
            lambda: threading.Group(namespace="other").Event(name="c").set(),
            lambda: threading.delete("d"),
        ]
        results = threading.Manager().list([1])  # a private object needs no servers, and does not hide the sign
        assert list(results) == [1]
        for use in uses:
            try:
                say(uses.index(use), "returned", use())
            except threading.WrongGroup as error:
                assert {sign!r} in str(error) and "DTHREADING_EMBEDDED=true" in str(error), error
        threading.configure(embedded=True)
        for use in uses:
            use()
        jobs.get()
    """
    start_alone(text, **variables).ends(complains=None)


def test_servers_can_be_configured_after_a_sign_of_them(start_alone: Start, group: Group) -> None:
    servers = group.environment()["DTHREADING_SERVERS"]
    start_alone(f"{USE}use(); threading.configure(servers={servers!r}); use()").ends(says=("refused", "works"))


def test_project_that_has_used_servers_is_refused_until_that_is_undone(group: Group) -> None:
    with Layout() as here:
        here.write({"shop/setup.py": "", "shop/web.py": f"{USE}use()", "shop/cron/job.py": f"{USE}use()"})
        here.write({"blog/job.py": f"{USE}use()", "wiki/job.py": f"{USE}use()"})
        alone = here.environment
        here.environment = alone | {name: group.environment()[name] for name in CONNECTION}
        for script in "shop/web.py", "wiki/job.py":
            here.run(script).ends(says=("works",))
        here.environment = alone
        here.run("shop/cron/job.py").ends(says=("refused",))
        locker = here.run("-m", "dthreading", "lock", "export", "--", "true", within="shop")
        locker.ends(2, complains=f"`dthreading use --undo --project {here.folder / 'shop'}` forgets that")
        here.run("blog/job.py").ends(says=("works",))
        here.run("-m", "dthreading", "use", "--undo", "--project", str(here.folder / "shop")).process.communicate()
        here.run("shop/cron/job.py").ends(says=("works",))
        here.run("-m", "dthreading", "use", "--undo", within="shop").process.communicate()
        here.run("wiki/job.py").ends(says=("refused",))
        here.run("-m", "dthreading", "use", "--undo", within="wiki").process.communicate()
        here.run("wiki/job.py").ends(says=("works",))


def test_namespace_in_quotes_is_refused_unless_it_is_from_a_file(start: Programs, tmp_path: Path) -> None:
    start(f"{USE}use()", DTHREADING_NAMESPACE='"shop"').hears(
        """DTHREADING_NAMESPACE is '"shop"', which is another namespace than 'shop': remove the quotes or spaces. If"""
        " your data is in the namespace with those characters, unset the variable, and write its value as `namespace`"
        " in client.toml"
    )
    (tmp_path / "client.toml").write_text("""namespace = '"shop"'\n""")
    start(f"{USE}use()", DTHREADING_NAMESPACE=None, DTHREADING_CONFIG=tmp_path / "client.toml").ends(says=("works",))


@pytest.mark.parametrize(
    ("options", "variables", "status", "line_count"),
    [
        (["--local"], {"DTHREADING_EMBEDDED": "0"}, 0, 0),
        ([], {"DTHREADING_SECRET_FILE": None}, 0, 1),
        ([], {}, 2, 1),
    ],
)
def test_lock_command_prints_at_most_one_line(
    start: Programs, tmp_path: Path, options: list[str], variables: dict[str, str | None], status: int, line_count: int
) -> None:
    variables = {"DTHREADING_SERVERS": None, "DTHREADING_NAMESPACE": None, **variables}
    words = ["-m", "dthreading", "lock", *options, "report", "--", "true"]
    try:
        program = start.run(words, XDG_STATE_HOME=tmp_path / "state", **variables)
        program.ends(status, complains=None)
    finally:
        end_embedded(tmp_path)
    assert len(program.complaints().splitlines()) == line_count
