# SPDX-License-Identifier: Apache-2.0
"""The rows of replicated objects, for threads and for tasks: a class of a user's, and the ready-made ones."""

import operator
from unittest.mock import ANY

from dthreading._client.session.calls import OWN_GROUP
from dthreading._client.transport import runtime
from dthreading.objects import awaited, named, private, ready, reset, within
from dthreading.testing.local.clients import CurrentClient
from tests.system.situations.rows.locks import BRIEF_S, LONG_S, async_block, block
from tests.system.situations.shelf import Shelf, Stock
from tests.system.situations.table import Row, Stopped, Use


def make(cls, name, *arguments):
    return private(cls, *arguments) if name is None else named(name, cls, *arguments)


def make_awaited(cls, name, *arguments):
    return awaited(make(cls, name, *arguments))


def rows(cls, state, uses, *arguments, threads=(), tasks=(), exempt=None, label="", hold=None):
    """The two rows of a class. `threads` and `tasks` are the uses that only one of them has."""
    common = {"arguments": arguments, "exempt": exempt or {}, "hold": hold}
    label = label or cls.__name__
    return [
        Row(label, cls, state, [*uses, *threads], make=make, **common),
        Row(
            f"awaited.{label}",
            cls,
            state,
            [*uses, *tasks],
            make=make_awaited,
            is_async=True,
            stopped=Stopped.UNDONE,
            **common,
        ),
    ]


def add_tea(shelf):
    return shelf.add("tea")


def stock_tea(stock):
    return stock.update(tea=[1])


def reset_object(shelf):
    reset(shelf)


class FirstFence:
    """Equals a new election's first fence: 1 in a local group, and else a number of 15 digits, from the clock."""

    def __eq__(self, other):
        if isinstance(runtime._clients.get(OWN_GROUP), CurrentClient):
            return other == 1
        return type(other) is int and 10**14 <= other < 10**15

    __hash__ = None

    def __repr__(self):
        return "<a first fence>"


FENCE = FirstFence()


def lead_and_compare(election):
    return ("a", election.lead("a")) == election.leader()


async def lead_and_compare_in_task(election):
    return ("a", await election.lead("a")) == await election.leader()


def lead_briefly(election):
    with election.leading("a") as fence:
        return fence


async def lead_briefly_in_task(election):
    async with election.leading("a", timeout=LONG_S) as fence:
        return fence


def push(stack):
    return stack.push(1)


def set_a(config):
    return config.set("a", 1)


def put_job(jobs):
    return jobs.put("job")


def deposit(bank):
    return bank.deposit("a", 5)


SHELF = [
    Use(add_tea, leaves=(["tea"], 0)),
    Use(lambda x: x.add(None), raises=ValueError),
    Use(lambda x: x.take(), meanwhile=add_tea, returns="tea", partly=[(["tea"], 0)]),
    Use(lambda x: x[0], given=add_tea, returns="tea"),
    Use(lambda x: x.size, returns=0),
]
SHELF_OF_THREADS = [
    Use(lambda x: within(BRIEF_S, x.take), raises=TimeoutError),
    Use(lambda x: setattr(x, "things", ["tea"]), leaves=(["tea"], 0)),
    Use(reset_object, given=add_tea, leaves=([], 0)),
    Use(block, returns=0, partly=[([], 1)]),  # as for a plain class, an interrupt may part `__enter__` from `__exit__`
]
SHELF_OF_TASKS = [
    Use(async_block, returns=0),
    Use(lambda x: within(BRIEF_S, x.take), raises=TimeoutError),
    Use(lambda x: within(LONG_S, x.take), given=add_tea, returns="tea", leaves=([], 0)),
]
STOCK = [
    Use(stock_tea, leaves={"tea": [1]}),
    Use(lambda x: x["tea"], given=stock_tea, returns=[1]),
    Use(lambda x: x.pop("tea"), raises=KeyError),
]
COUNTER = [
    Use(lambda x: x.add(2), returns=2, leaves=2),
    Use(lambda x: x.value(), returns=0),
    Use(lambda x: x.reached(1), meanwhile=lambda x: x.add(), returns=1, leaves=1, stopped=Stopped.DONE),
]
STACK = [Use(lambda x: x.push(1), leaves=1), Use(lambda x: x.pop(), given=push, returns=1, leaves=0)]
LOG = [
    Use(lambda x: x.append("b"), given=lambda x: x.append("a"), returns=1, leaves=2),
    Use(lambda x: x.read(), given=lambda x: x.append("a"), returns=[(0, "a")]),
]
MEMBERS = [
    Use(lambda x: x.join("a"), leaves=["a"]),
    Use(lambda x: x.leave(), holding=lambda x: x.join("a"), leaves=[]),
    Use(lambda x: x.here(), returns=[]),
    Use(lambda x: x.changed(), holding=lambda x: x.join("a"), returns=(1, ["a"])),
]
ELECTION = [
    Use(lambda x: x.lead("a"), returns=FENCE, leaves=("a", FENCE)),
    Use(lambda x: x.resign(), holding=lambda x: x.lead("a"), leaves=None),
    Use(lambda x: x.leader()),
]
CONFIG = [
    Use(lambda x: x.set("a", 1), returns=1, leaves=(1, 1)),
    Use(lambda x: x.get("a"), returns=(None, 0)),
    Use(lambda x: x.watch("a", 0), given=set_a, returns=(1, 1)),
    Use(lambda x: x.names(), given=set_a, returns=["a"]),
    Use(lambda x: x.remove("a"), given=set_a, leaves=(None, 0)),
]
JOBS = [
    Use(lambda x: x.put("job")),
    Use(lambda x: x.take(), given=put_job, returns=(1, "job")),
    Use(lambda x: x.finish(1), returns=False),
    Use(lambda x: x.join()),
    Use(lambda x: x.failed(), returns=[]),
    Use(lambda x: x.take_failed(), returns=[]),
]
LIMITER = [Use(lambda x: x.take()), Use(lambda x: x.resize(5), returns=(5, LONG_S))]
BUDGET = [
    Use(lambda x: x.spend(100), returns=ANY, leaves=True),
    Use(lambda x: x.try_spend(), given=lambda x: x.spend(100)),
    Use(lambda x: x.settle(1.0, 5), returns=False),
    Use(lambda x: x.retry_after(), returns=0),
]
CLAIM = [
    Use(lambda x: x.take(LONG_S), returns=ANY, leaves=True),
    Use(lambda x: x.extend("no token", LONG_S), returns=False),
    Use(lambda x: x.release("no token"), returns=False),
    Use(lambda x: x.remaining(), returns=0),
]
BANK = [
    Use(lambda x: x.deposit("a", 5), returns=5, leaves=5),
    Use(lambda x: x.withdraw("a", 2), given=deposit, returns=3, leaves=3),
    Use(lambda x: x.transfer("b", "a", 2), raises=ValueError),
    Use(lambda x: x.balance("a"), returns=0),
]
TREE = [Use(lambda x: x.add(1), returns=True, leaves=1)]
TREE_OF_THREADS = [Use(lambda x: (1 in x, list(x)), given=lambda x: x.add(1), returns=(True, [1]))]


def of_owner(state):
    """Reads the state through the object for threads, where `awaited` has no such method."""
    return lambda x: state(getattr(x, "_awaited", x))


ROWS = [
    *rows(Shelf, lambda x: x.state(), SHELF, threads=SHELF_OF_THREADS, tasks=SHELF_OF_TASKS),
    *rows(Stock, lambda x: x.copy(), STOCK),
    *rows(ready.Counter, lambda x: x.value(), COUNTER),
    *rows(ready.Stack, of_owner(len), STACK, threads=[Use(lambda x: len(x) + 1, returns=1)]),
    *rows(ready.Log, of_owner(lambda x: len(x.read(-1))), LOG),
    *rows(ready.Members, lambda x: x.here(), MEMBERS),
    *rows(
        ready.Election,
        lambda x: x.leader(),
        ELECTION,
        threads=[Use(lead_briefly, returns=FENCE), Use(lead_and_compare, returns=True, leaves=("a", FENCE))],
        tasks=[
            Use(lead_briefly_in_task, returns=FENCE),
            Use(lead_and_compare_in_task, returns=True, leaves=("a", FENCE), stopped=Stopped.EITHER),
        ],
        hold=lambda x: x.leading(),
    ),
    *rows(ready.Config, lambda x: x.get("a"), CONFIG),
    *rows(ready.JobManager, lambda x: x.failed(), JOBS, LONG_S),
    *rows(ready.RateLimiter, lambda _: None, LIMITER, 100, LONG_S),
    *rows(
        ready.RateLimiter,
        of_owner(lambda x: x.retry_after() > 0),
        BUDGET,
        100,
        LONG_S,
        label="RateLimiter.spend",
        exempt={"subclass": "a subclass inherits only take and resize"},
    ),
    *rows(ready.Claim, of_owner(lambda x: operator.truth(x.remaining())), CLAIM),
    *rows(ready.Bank, lambda x: x.balance("a"), BANK),
    *rows(ready.BinaryTree, of_owner(len), TREE, threads=TREE_OF_THREADS),
]
