# SPDX-License-Identifier: Apache-2.0
"""The objects at the top of a file that one process executes several times, or edits, or starts in several ways."""

import asyncio
import functools
import gc

import pytest

from dthreading import AmbiguousName, Dict, ObjectMismatch, Transaction
from dthreading._client.forking import hooks
from dthreading._client.settings import config
from dthreading.wire.limits import ITEM_BYTES_MAX
from tests.dthreading._client.naming.shop_files import IMPORTS, execute, is_private
from tests.internals import implementation_of, target_of, twin_of

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")

SAME = [
    "Lock()", "RLock()", "ReadWriteLock()", "Semaphore(2)", "BoundedSemaphore()", "Dict()", "Value('i', 0)",
    "Counter()", "asyncio.Lock()", "asyncio.Semaphore(2)", "asyncio.Dict()",
]  # fmt: skip

SIGNALS = {
    "Queue()": "qsize", "Queue[int]()": "qsize", "SimpleQueue()": "qsize", "Event()": "is_set", "Barrier(2)": "reset",
    "Condition()": "locked", "Condition(Lock())": "locked", "Semaphore(0)": "release", "asyncio.Queue()": "qsize",
    "asyncio.Event()": "is_set", "asyncio.Condition()": "locked", "asyncio.Semaphore(0)": "locked",
}  # fmt: skip
"""Each with a method that uses it."""


@pytest.fixture
def run(tmp_path):
    return functools.partial(execute, tmp_path)


@pytest.mark.parametrize("call", SAME)
def test_object_has_the_same_name_in_each_execution(run, capsys, call):
    source = f"x = {call}\nclass Shop: x = {call}"
    first = run(source)
    for module in run(source), run(source, "__main__"), run(source, into=first):
        proxies = [twin_of(obj) for obj in (module.x, module.Shop.x)]
        assert [target_of(proxy).name for proxy in proxies] == ["shop.x", "shop.Shop.x"]
    assert not capsys.readouterr().err


def test_second_execution_finds_the_lock_held_and_the_data(run):
    first, second = (run("lock, prices = Lock(), Dict(tea=1)") for _ in range(2))
    first.prices["tea"] = 2
    with first.lock:
        assert not second.lock.acquire(blocking=False)
    assert second.prices["tea"] == 2


def append_in_transaction(items):
    with Transaction() as transaction:
        transaction.append(items, 1)


def set_in_transaction(prices):
    with Transaction() as transaction:
        transaction.set(Dict(private=True), "tea", 1)  # the call goes to this one
        transaction.set(prices, "tea", 1)


CHANGES = [
    ("Dict()", lambda x: x.increment("tea")),
    ("Dict(tea=[])", lambda x: x["tea"].append(1)),
    ("Dict()", set_in_transaction),
    ("List()", append_in_transaction),
    ("Value('i', 0)", lambda x: setattr(x, "value", 1)),
    ("Counter()", lambda x: x.add()),
    ("asyncio.Dict()", lambda x: asyncio.run(x.increment("tea"))),
]


@pytest.mark.parametrize(("call", "change"), CHANGES)
@pytest.mark.parametrize("is_reload", [False, True])
def test_object_that_an_earlier_execution_has_changed_raises(run, call, change, is_reload):
    first = run(f"x = {call}")
    former = first.x
    change(former)
    second = run(f"x = {call}", into=first if is_reload else None)
    for _ in range(2):
        with pytest.raises(AmbiguousName, match=r"shop.py was executed again, and its unnamed \w+ 'x'"):
            change(second.x)
    change(former)


@pytest.mark.parametrize(
    ("call", "to_keep", "to_renew", "advice"),
    [
        ("Value(0)", "Value(0, name='x')", "Value(0, private=True)", "pass name=.*pass private=True"),
        ("Counter()", "named('x', Counter)", "private(Counter)", r"named\('x', Counter\).*private\(Counter\)"),
    ],
)
def test_cures_for_a_changed_object_keep_or_renew_its_data(run, call, to_keep, to_renew, advice):
    def count(made):
        method = "add" if "Counter" in made else "increment"
        return run(f"from dthreading.objects import named, private\nx = {made}\nn = x.{method}()").n

    assert count(call) == 1
    with pytest.raises(AmbiguousName, match=advice):
        count(call)
    assert [count(to_keep), count(to_keep), count(to_renew), count(to_renew)] == [1, 2, 1, 1]


def test_object_that_was_only_read_or_given_its_initial_content_is_the_same_in_the_next_execution(run):
    source = f"""
from dthreading import Transaction
prices, large, visits = Dict(tea=1), List([bytes({ITEM_BYTES_MAX})]), Counter()
with Transaction() as transaction:
    transaction.expect(prices, "tea", 1)
    transaction.set(Dict(private=True), "tea", 1)
seen = prices.wait_for("tea"), len(large), visits.value()
"""
    assert run(source).seen == run(source).seen == (1, 1, 0)


def test_edited_object_starts_afresh_although_the_former_one_was_changed(run):
    module = run("x = Dict(a=1); x['b'] = 2")
    assert run("x = Dict(a=2)", into=module).x == {"a": 2}


@pytest.mark.parametrize("call", SIGNALS)
@pytest.mark.parametrize("used_first", [0, 1])
def test_name_of_signal_goes_to_the_copy_that_is_used_first(run, call, used_first):
    copies = [run(f"x = {call}").x for _ in range(2)]
    winner = copies.pop(used_first)
    getattr(winner, SIGNALS[call])()
    copies.append(run(f"x = {call}").x)
    for other in copies:
        assert is_private(other)
        getattr(other, SIGNALS[call])()
        assert is_private(other)
    assert winner.name == "shop.x"


def test_copies_of_signals_do_not_reach_each_other(run):
    first, second = (run("jobs, changed = Queue(), Condition()") for _ in range(2))
    second.jobs.put(1)
    first.jobs.put(2)
    assert (first.jobs.get_nowait(), second.jobs.get_nowait()) == (2, 1)
    with first.changed:
        assert not second.changed.locked()


def test_unused_copy_that_has_lost_the_name_is_kept_for_a_forked_child(run):
    first, second = (run("stop = Event()") for _ in range(2))
    assert implementation_of(first.stop) not in hooks._private_proxies()
    second.stop.set()
    assert implementation_of(first.stop) in hooks._private_proxies()
    assert implementation_of(second.stop) not in hooks._private_proxies()


@pytest.mark.filterwarnings("error")
def test_copy_that_is_made_after_the_first_use_stays_in_its_process_without_a_warning(run, monkeypatch):
    monkeypatch.setenv("DTHREADING_NAMING", "warn")
    run("jobs = Queue()").jobs.qsize()
    jobs = run("jobs = Queue()").jobs
    jobs.put(function := lambda: None)
    assert jobs.get() is function


def test_second_assignment_has_a_number_in_each_execution(run):
    source = "a = Lock(); first = a; a = Lock()\nclass C: b = Lock()\nD = C\nclass C: b = Lock()\n"
    source += "q = Queue(); q = Queue()"
    module = run(source)
    code = compile(IMPORTS + source, module.__file__, "exec")
    for _ in range(3):
        names = [lock.name for lock in (module.first, module.a, module.D.b, module.C.b)]
        assert names == ["shop.a", "shop.a#2", "shop.C.b", "shop.C.b#2"]
        assert is_private(module.q)
        exec(code, vars(module))


def test_executions_that_take_different_branches_agree(run):
    source = "if __name__ == 'shop': lock = Lock()\nelse: lock = Lock()"
    assert run(source).lock.name == run(source, "__main__").lock.name == "shop.lock"


EDITS = [
    ("Lock()", "RLock()", lambda x: x.acquire() and x.acquire(blocking=False) and not x.release() and not x.release()),
    ("Semaphore(1)", "Semaphore(2)", lambda x: x.acquire(blocking=False, n=2) and not x.release(2)),
    ("Dict(a=1)", "Dict(a=2)", lambda x: x["a"] == 2),
    ("Dict(a=1)", "List([2])", lambda x: x == [2]),
    ("Counter(1)", "Counter(2)", lambda x: x.add() == 3),
    ("Dict(a=1)", "Queue()", lambda x: x.empty()),
]


def use(obj):
    implementation_of(obj).exist(hooks.WAIT_EVENT, None)


@pytest.mark.parametrize(("old", "new", "is_new"), EDITS)
def test_edit_raises_while_the_old_object_is_in_use_and_then_takes_effect(run, old, new, is_new):
    module = run(f"x = {old}")
    use(module.x)
    cycle = [module.x]
    cycle.append(cycle)
    run(f"x = {new}", into=module)
    with pytest.raises(ObjectMismatch, match=r"edited.*private=True"):
        is_new(module.x)
    gc.disable()
    try:
        del cycle
        assert is_new(module.x)
    finally:
        gc.enable()


def test_edit_elsewhere_and_computed_content_keep_the_data(run):
    source = "import os\nprices, ids = Dict(), Dict(id=os.urandom(8))"
    first = run(source)
    edited = run(f"edited = True\n{source}")
    first.prices["tea"] = 1
    assert first.ids["id"] == run(source).ids["id"]
    assert edited.prices["tea"] == 1


@pytest.mark.parametrize("call", ["Lock()", "Dict()", "Queue()"])
def test_two_files_with_one_module_name_raise_in_one_namespace(tmp_path, monkeypatch, call):
    # Not `bind`, whose binding `monkeypatch` would restore for the next test.
    monkeypatch.setattr(config, "_bound", config.current()._replace(namespace="both"))
    first, second = (execute(tmp_path / folder, f"x = {call}") for folder in "ab")
    use(first.x)
    with pytest.raises(AmbiguousName, match=r"same module name.*name="):
        use(second.x)


@pytest.mark.parametrize("name", ["__main__", "__mp_main__", "shop", "store.shop"])
def test_file_in_a_package_has_its_dotted_name(tmp_path, name):
    (tmp_path / "store").mkdir()
    (tmp_path / "store" / "__init__.py").touch()
    assert execute(tmp_path / "store", "lock = Lock()", name).lock.name == "store.shop.lock"


def test_subscript_changes_no_name(run):
    module = run("""
import typing
class Jobs(Queue[typing.TypeVar("T")]): pass
def make(): return Queue[int]()
inner = make(), make()
jobs, own = Queue[int](), Jobs[int]()
class Shop: jobs = SimpleQueue[int]()
""")
    assert [module.jobs.name, module.own.name, module.Shop.jobs.name] == ["shop.jobs", "shop.own", "shop.Shop.jobs"]
    assert all(jobs.name.startswith("shop:") for jobs in module.inner)


def test_tasks_of_two_executions_exclude_each_other(run):
    async def main():
        first, second = (run("lock = asyncio.Lock()") for _ in range(2))
        async with first.lock:
            assert not await second.lock.acquire(blocking=False)

    asyncio.run(main())
