# SPDX-License-Identifier: Apache-2.0
"""The same random calls give the same results and exceptions on our Manager's objects and on multiprocessing's.

A call for which they may differ names its entry in the ledger.
"""

import array
import copy
import multiprocessing
import random
from multiprocessing.managers import RemoteError

import pytest

import dthreading
from compat.stdlib.ledger import difference
from tests.scale import SCALE

pytestmark = pytest.mark.usefixtures("group")

SEEDS = 2 * SCALE

ACQUIRES = "x.acquire(False); x.acquire(blocking=False); x.acquire(True, 0); x.acquire(False, None); x.release()"
LOCK = f"{ACQUIRES}; x.acquire(False, 1); x.acquire(timeout=-2); x.release(); x.release()"
SEMAPHORE = f"{ACQUIRES}; x.acquire(False, 1); x.acquire(timeout=-2)"
INDEXED = "x[i]; len(x); list(x); list(reversed(x)); n in x; x[None]; x['a']; bool(x)"

CALLS = {
    "dict({'a': 1}, b=[2])": (
        "x[k]; x[k] = v; del x[k]; k in x; len(x); bool(x); list(x); x.get(k); x.get(k, v); x.pop(k); x.pop(k, v);"
        " x.popitem(); x.setdefault(k); x.setdefault(k, v); x.update({k: v}, c=n); x.update([(k, v)]); x.update(v);"
        " x.keys(); x.values(); x.items(); x.copy(); dict(x); str(x); x._getvalue(); deepcopy(x); x.clear(); x[[]];"
        " x[k] = v; x[k] = v"
    ),
    "list([3, 1, 2])": (
        f"{INDEXED}; x[s]; x[i] = v; x[s] = [n, v]; x[s] = n; del x[i]; del x[s]; x.append(v); x.extend([n, n]);"
        " x.extend(n); x.insert(i, v); x.insert(None, v); x.pop(); x.pop(i); x.remove(v); x.index(v); x.index(n, i);"
        " x.index(n, 0, i); x.count(v); x.reverse(); x.sort(); x.sort(key=str, reverse=True); x + [v]; x + (v,);"
        " x * n; n * x; x += [v]; x *= n % 3; x *= 1.5; str(x); x._getvalue(); deepcopy(x)"
    ),
    "Array('b', [3, 1, 2])": f"{INDEXED}; list(x[s]); x[i] = v; x[i] = n * 100; x[:2] = array('b', [n, n]); del x[i]",
    "Array('d', [0.5])": f"{INDEXED}; x[i] = v",
    "Array('u', 'abc')": f"{INDEXED}; x[i] = v",
    "Value('i', 0)": "x.value; x.value = v; x.get(); x.set(v); x.value += n; deepcopy(x).value; x._getvalue().value",
    "Namespace(a=1)": (
        "x.a; x.name; x.a = v; x.name = v; del x.a; del x.name; x._own = v; x._own; del x._own; hasattr(x, 'a');"
        " str(x); vars(deepcopy(x)); vars(x._getvalue())"
    ),
    "Queue(2)": (
        "x.put(v, False); x.put_nowait(v); x.put(v, timeout=0); x.put(v, True, -1); x.get(block=False); x.get_nowait();"
        " x.get(timeout=0); x.get(True, -1); x.qsize(); x.empty(); x.full(); x.task_done()"
    ),
    "Lock()": LOCK,
    "RLock()": LOCK,
    "Condition()": f"{LOCK}; x.notify(); x.notify(n); x.notify_all(); x.wait(0); x.wait_for(lambda: n + 1, 0)",
    "Semaphore(2)": SEMAPHORE,
    "BoundedSemaphore(2)": SEMAPHORE,
    "Event()": "x.set(); x.clear(); x.is_set(); x.wait(0); x.wait(timeout=-1)",
    "Barrier(1)": "x.wait(); x.wait(timeout=None); x.abort(); x.reset(); x.parties; x.n_waiting; x.broken",
    "Barrier(2)": "x.wait(0); x.abort(); x.reset(); x.n_waiting; x.broken",
}  # fmt: skip

TWO_MISTAKES = {"x[i] = v", "x[i] = n * 100", "x[s] = n"}
"""Both the place and the value may be wrong."""

CONSTRUCTORS = [
    "dict(1)", "dict([1])", "dict('ab')", "dict(name=1, private=2, serializer=3)", "list(1)", "list('ab')",
    "Array('i', [1.5])", "Array('b', [300])", "Array('x', [])", "Array('i', range(3))", "Array('B', b'ab')",
    "Value('no code', [1])", "Namespace(name=1, private=2, serializer=3)", "Semaphore(-1)", "Queue(-1)",
]  # fmt: skip

DIFFERENT = [
    ("nested_change", "dict(a=[])", "x['a'].append(1)", "x['a']"),
    ("loop_over_changing_dict", "dict(a=1)", "for key in x: x['b'] = 1"),
    ("loop_over_growing_list", "list([1])", "[x.append(2) if one == 1 else one for one in x]"),
    ("keys", "dict()", "x[range(2)] = 1"),
    ("comparison", "list([1])", "x == [1]"),
    ("comparison", "dict(a=1)", "x == {'a': 1}"),
    ("array_slice", "Array('i', [1])", "x[:]"),
    ("array_slice", "Array('i', [1])", "x[:] = array('i', [1, 2])"),
    ("unknown_attribute", "Value('i', 0)", "x.valeu = 1"),
    ("failed_call", "list([2, 1, 3, None])", "x.sort()", "x[:]"),
    ("errors", "Semaphore(-1)", "x"),
    ("errors", "Condition()", "x.wait_for(bool, 0)"),
    ("pool_and_register", "register", "callable(x) and x.__name__"),
]


@pytest.fixture(scope="module")
def original():
    with multiprocessing.get_context("spawn").Manager() as manager:
        yield manager


def outcome(statement, names):
    """The value of an expression, None for a statement, or the class of the exception."""
    try:
        code = compile(statement, "<call>", "eval")
    except SyntaxError:
        code = compile(statement, "<call>", "exec")
    try:
        return eval(code, names)
    except Exception as error:
        return type(error)


def both(original, constructor):
    names = {"deepcopy": copy.deepcopy, "array": array.array}
    return [names | {"x": outcome(f"m.{constructor}", {"m": m})} for m in (dthreading.Manager(), original)]


@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.parametrize("constructor", CALLS)
def test_calls_have_same_outcomes(original, constructor, seed):
    rng, calls = random.Random(seed), CALLS[constructor].split("; ")
    ours, theirs = both(original, constructor)
    for call in rng.sample(calls * 5, 5 * len(calls)):
        n, i = rng.randrange(4), rng.randrange(-4, 5)
        drawn = {
            "n": n,
            "i": i,
            "k": rng.choice(["a", "b", 1, 1.0, None, (1, "a")]),
            "v": rng.choice([n, n, n, 0.5, "a", None, [n], {"a": (n,)}]),
            "s": slice(rng.choice((None, i)), rng.choice((None, -1, 2)), rng.choice((None, None, 2, -1, 0))),
        }
        ours |= drawn
        theirs |= drawn
        got, expected = outcome(call, ours), outcome(call, theirs)
        if call in TWO_MISTAKES and isinstance(got, type) and isinstance(expected, type):
            difference("multiprocessing", "errors")
        else:
            assert repr(got) == repr(expected), f"{call} with {drawn}"
        if call == "x.sort()" and got is TypeError:
            difference("multiprocessing", "failed_call")
            theirs["x"][:] = ours["x"].copy()


@pytest.mark.parametrize("constructor", CONSTRUCTORS)
def test_constructors_accept_and_refuse_the_same(original, constructor):
    ours, theirs = (names["x"] for names in both(original, constructor))
    assert isinstance(ours, type) == (theirs is RemoteError)


@pytest.mark.filterwarnings("ignore:a loop over")
@pytest.mark.parametrize("case", DIFFERENT, ids=str)
def test_difference_in_ledger_exists(original, case):
    name, constructor, *statements = case
    difference("multiprocessing", name)
    ours, theirs = ([outcome(one, names) for one in statements] for names in both(original, constructor))
    assert ours != theirs
