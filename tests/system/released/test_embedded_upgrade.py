# SPDX-License-Identifier: Apache-2.0
"""After an upgrade of the package, the first new program replaces the embedded replica of the previous release."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import dthreading
from tests.system.programs import Programs, temporary_home, unconfigured_environment, until
from tests.system.released import revisions

OLD = """
    jobs = queue.Queue(name="jobs")
    jobs.put("before")
    with threading.Lock(name="held"):
        say("holds")
        say(queue.Queue(name="answers").get())
    jobs.put("after")
"""

NEW = """
    from dthreading._client.discovery.admin_client import ask_any
    from dthreading._client.settings import config

    sys.frozen = told() == "frozen"
    jobs = queue.Queue(name="jobs")
    say(jobs.get(), threading.Lock(name="held").locked())
    queue.Queue(name="answers").put("answer")
    say(jobs.get())
    say(ask_any(config.current(), "status", ()).get("version"))
"""


@pytest.fixture
def home() -> Iterator[Path]:
    with temporary_home() as made:
        yield made


@pytest.fixture
def programs(home: Path, tmp_path: Path) -> Iterator[Programs]:
    environment = unconfigured_environment(home, DTHREADING_NAMESPACE="ours", DTHREADING_LEASE="60")
    with Programs(environment, tmp_path) as started:
        yield started


def version_after_upgrade(programs: Programs, old_tree: Path, how: str) -> str:
    """Runs a new program beside an old one, which keeps its item, lock and wait. Returns the replica's version."""
    old = programs(OLD, **revisions.environment(old_tree))
    old.hears("holds")
    new = programs(NEW, **revisions.environment(revisions.ROOT))
    new.tell(how)
    new.hears("before True", "after")
    old.ends(says=("answer",))
    return new.hears()


def test_new_program_replaces_replica_under_an_old_program(programs: Programs, previous_release: Path) -> None:
    assert version_after_upgrade(programs, previous_release, "plain") == dthreading.__version__


def test_program_that_cannot_start_a_replica_uses_the_old_one(programs: Programs, previous_release: Path) -> None:
    assert version_after_upgrade(programs, previous_release, "frozen") != dthreading.__version__


@pytest.mark.parametrize("older", ["replica", "holder"])
def test_stopped_holder_keeps_its_lock_if_either_side_is_older(
    programs: Programs, previous_release: Path, older: str
) -> None:
    """The previous release has the marks in a file on disk, so both sides have to use that."""
    old, new = revisions.environment(previous_release), revisions.environment(revisions.ROOT)
    of_replica, of_holder = (old, new) if older == "replica" else (new, old)
    programs("threading.Event(name='keeps the group running').set()", **of_replica).ends()
    holds = "sys.frozen = True\nwith threading.Lock(name='l'): say('holds'), told()"  # it replaces no replica
    holder = programs(holds, **of_holder, DTHREADING_LEASE=1)
    holder.hears("holds")
    holder.stop()
    waiter = programs("with threading.Lock(name='l'): say('has its turn')", **of_replica)
    until(lambda: "which is stopped" in waiter.complaints())
    holder.go_on()
    holder.tell()
    holder.ends(complains=None)
    waiter.ends(says=("has its turn",), complains=None)
