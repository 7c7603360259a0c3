# SPDX-License-Identifier: Apache-2.0
"""Private locks that look shared cause a one-line warning once two processes have them; other locks cause none."""

import re
from collections.abc import Iterator

import pytest

from tests.system.project_layouts import Layout

SHOP = """
    import collections, dataclasses, weakref

    user_locks = collections.defaultdict(threading.Lock)
    by_lambda = collections.defaultdict(lambda: threading.RLock())
    plain, weak = {}, weakref.WeakValueDictionary()

    def of(key):
        return plain.setdefault(key, threading.Semaphore(2))

    def weakly(key):
        lock = weak[key] = threading.Lock()
        return lock

    class Base:
        def __init__(self):
            self._lock = threading.Lock()

    class Store(Base):
        def __init__(self):
            super().__init__()
            self.rows = collections.defaultdict(threading.Lock)

        def row(self, key):
            return self.rows[key]

    @dataclasses.dataclass
    class Till:
        ready: object = dataclasses.field(default_factory=threading.Condition)

    def new_till():
        return Till()

    store = Store()
    till = new_till()
"""

USES = """
    import shop
    from shop import user_locks
    for key in range(1000):
        with user_locks[key], shop.by_lambda[key], shop.of(key), shop.weakly(key), shop.store.row(key):
            pass
    say("made")
    told()
"""

MEANT = """
    import collections

    class Job:
        def __init__(self):
            self.lock, self.parts = threading.Lock(), collections.defaultdict(threading.Lock)
            self.done = threading.Event()

    class Line:
        def __init__(self):
            self.items = queue.Queue()
            self.ready = threading.Condition(threading.Lock(), name='ready')

    def main():
        local = collections.defaultdict(threading.Lock)
        return [(job := Job()).parts[n] and local[n] and job for n in range(1000)]

    line, jobs, more = Line(), main(), [Job() for _ in range(1000)]
    say("made")
    told()
"""


@pytest.fixture
def here() -> Iterator[Layout]:
    with Layout() as layout:
        layout.write({"shop.py": SHOP, "first.py": USES, "second.py": USES, "meant.py": MEANT})
        yield layout


def _said(here: Layout, *scripts: str, **variables: str) -> list[str]:
    """Run these scripts concurrently, and return their warnings."""
    said = []
    for script in scripts:
        program = here.run(script, **variables)
        program.hears("made")
        said.append(program.complaints())
    return said


def test_second_process_warns_and_suggests_name(here: Layout) -> None:
    first, second, third = _said(here, "first.py", "second.py", "first.py")
    assert first == third == ""
    assert re.findall(r"as in (\w+\(name=.*?\))", second) == [
        "Lock(name='shop.store._lock')",
        re.findall(r"Condition\(name='shop\.till\.\w+'\)", second)[0],
        "Lock(name=f'shop.user_locks[{key}]')",
        "RLock(name=f'shop.by_lambda[{key}]')",
        "Semaphore(name=f'shop.plain[{key}]')",
        "Lock(name=f'shop.weak[{key}]')",
        "Lock(name=f'shop.store.rows[{key}]')",
    ]
    assert len(second.splitlines()) == 7
    assert not list(here.home.iterdir()), "no group may be started"


def test_no_warning_for_intentionally_private_locks(here: Layout) -> None:
    assert _said(here, "meant.py", "meant.py") == ["", ""]
    assert _said(here, "first.py", "second.py", DTHREADING_NAMING="auto") == ["", ""]


def test_all_processes_suggest_same_name_with_servers_set(here: Layout) -> None:
    said = _said(here, "first.py", "second.py", DTHREADING_SERVERS=f"unix:{here.home}/nobody")
    first, second = (re.findall(r"as in (\w+\(name=.*?\))", text) for text in said)
    assert first == second
    assert "Lock(name=f'shop.user_locks[{key}]')" in first


def test_forked_workers_warn_only_of_locks_created_after_fork(here: Layout) -> None:
    forks = (
        "import shop\nshop.user_locks['ann']\nif not os.fork():\n    shop.user_locks['bob']\n    say('made')\ntold()"
    )
    here.write({"forks.py": forks})
    (said,) = _said(here, "forks.py")
    assert re.findall(r"two processes have (\S+),", said) == ["shop.user_locks"]
