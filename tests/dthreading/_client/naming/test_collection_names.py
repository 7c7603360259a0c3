# SPDX-License-Identifier: Apache-2.0
"""The names of the locks and semaphores in a list or dict at the top of a file."""

import functools

import pytest

from tests.dthreading._client.naming.shop_files import IMPORTS, execute, is_private

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")

LONG = 40
"""A display of this length is compiled like a comprehension."""


@pytest.fixture
def run(tmp_path):
    return functools.partial(execute, tmp_path)


def flattened(value):
    if isinstance(value, dict):
        value = list(value.values())
    return [member for inner in value for member in flattened(inner)] if isinstance(value, list | tuple) else [value]


@pytest.mark.parametrize(
    "source",
    [
        "x = [Lock(), RLock(), ReadWriteLock()]",
        "x = Lock(), Semaphore(2)",
        "x: list = [Lock() for _ in range(3)]",
        "x = [BoundedSemaphore(n) for n in range(4) if n]",
        "x = [Lock() for _ in 'ab' for _ in 'cd']",
        "x = [Lock() if n else RLock() for n in range(3)]",
        "x = [Lock(), Semaphore(1 if Lock else 2)]",
        "x = [[Lock() for _ in 'ab'] for _ in 'cd']",
        "x = [[Lock() for _ in 'ab'], [Lock() for _ in 'cd']]",
        "x = tuple(Lock() for _ in 'ab')",
        "x = list(asyncio.Lock() for _ in 'ab')",
        "x, cache = [Lock(), Lock()], None",
        "x = [Lock(), Lock() if not Lock else RLock()]",
        "x = [Lock(), Lock() if Lock is None else RLock()]",
        "x = [asyncio.Lock() for _ in 'ab']",
        "x = [asyncio.Semaphore(2), asyncio.Lock()]",
        "try:\n    x = [Lock() for _ in 'ab']\nfinally:\n    pass",
        f"x = [{'Lock(), ' * LONG}]",
        f"x = {'Lock(), ' * LONG}",
    ],
)
def test_member_of_list_is_known_by_its_order(run, source):
    module = run(source)
    code = compile(IMPORTS + source, module.__file__, "exec")
    for _ in range(3):
        names = [member.name for member in flattened(module.x)]
        assert names == [f"shop.x[{index}]" for index in range(len(names))]
        exec(code, vars(module))


def test_later_changes_of_a_list_rename_nothing(run):
    module = run("x = [Lock(), Lock()]; x.reverse(); first = x; x = [Lock()]")
    assert [lock.name for lock in module.first + module.x] == ["shop.x[1]", "shop.x[0]", "shop.x#2[0]"]


KEYS = """
import enum
class Color(enum.Enum): RED = 1
keys = ['secret', b'secret', 1, '1', 2.5, None, (1, 'a'), Color.RED]
"""


@pytest.mark.parametrize("call", ["Lock()", "Semaphore(2)", "asyncio.Lock()"])
def test_member_of_dict_is_known_by_a_digest_of_its_key(run, call):
    forward = run(KEYS + f"x = {{key: {call} for key in keys}}").x
    backward = run(KEYS + f"x = {{key: {call} for key in reversed(keys)}}", "__main__").x
    names = [member.name for member in forward.values()]
    assert names == [member.name for member in reversed(backward.values())]
    assert len(set(names)) == len(names)
    assert not any("secret" in name or "~" in name for name in names)


@pytest.mark.parametrize("count", [1, 3, LONG])
def test_display_of_dict_has_the_locks_of_a_comprehension(run, count):
    display = run("x = {" + "".join(f"{key}: Lock(), " for key in range(count)) + "}").x
    comprehension = run(f"x = {{key: Lock() for key in range({count})}}").x
    for key, lock in display.items():
        with lock:
            assert [other for other in comprehension if comprehension[other].locked()] == [key]


def test_dict_keeps_its_names_when_its_variable_gets_another(run):
    module = run("x = {'a': Lock()}; first = x; x = {'a': Lock()}")
    second = module.x
    run("x = {'a': Lock()}", into=module)
    assert module.first["a"].name == module.x["a"].name == second["a"].name.replace("#2", "")
    assert "#2" in second["a"].name


@pytest.mark.parametrize(
    "source",
    [
        "x = [Event(), Condition(), Queue(), Dict(), Semaphore(0), asyncio.Semaphore(0), asyncio.Event()]",
        "x = {key: Semaphore(0) for key in 'ab'}",
        "x = [Lock(private=True) for _ in 'ab']",
        "x = [Condition(Lock()) for _ in 'ab']",
        "x = {object(): Lock() for _ in 'ab'}",
        "x = {frozenset('ab'): Lock()}",
        "x = {key: [Lock()] for key in 'ab'}",
        "x = [(Lock(),) for key in 'ab']",
        "x = [{'lock': Lock()} for _ in 'ab']",
        "x = list(dict(zip('ab', (Lock() for _ in 'ab'))).values())",
        "x = list(reversed([Lock(), Lock()]))",
        "x = list(filter(None, (Lock() for _ in 'ab')))",
        "def tuple(locks): return [*locks]\nx = tuple(Lock() for _ in 'ab')",
        "def dict(a): return {'a': a}\nx = dict(a=Lock())",
        "x = sorted([Lock(), Lock()], key=id)",
        "x = []; x += [Lock()]",
        "x = [Lock()] * 1",
        "x = {}; x['a'] = [Lock()]",
        "for _ in 'ab': x = [Lock() for _ in 'cd']",
        "def make(): return [Lock() for _ in 'ab']\nx = make()",
        "class Shop: locks = [Lock() for _ in 'ab']\nx = Shop.locks",
        "y = {'a': Lock()}; x = [y.pop('a')]",
    ],
)
def test_anything_else_is_private_and_works(run, source):
    for member in flattened(run(source).x):
        assert is_private(member)
        if type(member).__name__ == "Lock":
            with member:
                assert is_private(member)
