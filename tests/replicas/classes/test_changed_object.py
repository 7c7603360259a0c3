# SPDX-License-Identifier: Apache-2.0
"""A method that changes its object and raises, and a generator that changes it."""

import asyncio
from collections import deque

import pytest

from dthreading.errors import ChangeUndone
from dthreading.objects import awaited, named, private, reads, replicated, then, when, within
from dthreading.objects.ready import Bank
from tests.dthreading.objects.ready_helpers import group

__all__ = ["group"]

pytestmark = pytest.mark.usefixtures("group")


@replicated
class Outbox:
    def __init__(self, messages, sent=0):
        self.pending = deque(messages)
        self.sent = {number: [number] for number in range(sent)}
        self.scans = 0

    def drain(self):
        while self.pending:
            yield self.pending.popleft()

    def drain_as_ranges(self):
        for message in self.drain():
            yield iter(range(message))  # it needs a pickle

    def take(self, count):
        return (self.pending.popleft() for _ in range(count))

    def take_lazily(self, count):
        return map(deque.popleft, [self.pending] * count)

    def take_all(self):
        taken, self.pending = self.pending, deque()
        self.sent[0].append(1)
        return ((message, self.sent[1]) for message in taken)

    def drain_sent(self):
        self.scans += 1
        return (self.sent[number].pop() for number in self.sent)

    def __iter__(self):
        yield from self.pending

    def scan(self):
        self.scans += 1
        yield from self.pending

    def scan_with_flag(self):
        self.scans += 1
        try:
            yield from self.pending
        finally:
            self.scans -= 1

    def count_and_raise(self):
        self.scans += 1
        raise KeyError("refused")

    def append_and_raise(self, number):
        self.sent[number].append(0)
        raise KeyError("refused")

    def delete_and_raise(self, number):
        del self.sent[number]
        raise KeyError("refused")

    def read_and_raise(self, number):
        entry = self.sent[number]
        raise KeyError("refused", entry)


class Memo:
    def __init__(self):
        self.lengths = {}

    def __getstate__(self):
        self.lengths.clear()
        return vars(self)


@replicated
class Ruler(Memo):
    def measure(self, words):
        self.lengths.update({word: len(word) for word in words})
        yield from self.lengths.values()


@replicated
class Tape:
    def __init__(self):
        self.memo = Memo()

    def measure(self, words):
        self.memo.lengths.update({word: len(word) for word in words})
        yield from self.memo.lengths.values()


class Login:
    def __init__(self):
        self.failures = 0
        self.is_open = False

    def log_in(self):
        self.failures += 1
        raise PermissionError("wrong password")

    @reads
    def peek(self):
        self.log_in()

    @property
    def secret(self):
        self.log_in()

    def later(self):
        return then(self._when_open)

    @when(lambda self: self.is_open)
    def _when_open(self):
        self.log_in()

    def open(self):
        self.is_open = True

    def spoil(self):
        self.failures = (number for number in ())
        raise PermissionError

    def attempts(self):
        yield self.failures
        self.log_in()

    def __enter__(self):
        return self

    def __exit__(self, *details):
        self.log_in()


Undecided = replicated(Login)


@replicated(on_error="keep")
class Keeping(Login): ...


@replicated(on_error="undo")
class Undoing(Login): ...


@replicated
class Heir(Keeping): ...


@replicated(on_error="keep")
class KeepingBank(Bank): ...


@replicated
class Index:
    def __init__(self):
        self.tags = {number: {*range(64)} for number in range(300)}
        for tags in self.tags.values():
            tags.difference_update({*range(64)} - {1, 8})  # a copy has them in another order

    def fail(self):
        raise KeyError(len([*self.tags.values()]))

    def __iter__(self):
        yield from self.tags.values()


async def leave_block(login):
    async with awaited(login):
        pass


async def wait_and_fail(login):
    waiting = asyncio.ensure_future(awaited(login).later())
    await asyncio.ensure_future(awaited(login).open())  # a task, so that it follows the other
    await waiting


CALLS = {
    "method": lambda login: login.log_in(),
    "within": lambda login: within(5, login.log_in),
    "reads": lambda login: login.peek(),
    "property": lambda login: login.secret,
    "then": lambda login: asyncio.run(wait_and_fail(login)),
    "coroutine": lambda login: asyncio.run(awaited(login).log_in()),
    "async with": lambda login: asyncio.run(leave_block(login)),
}


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
def test_undone_change_raises_error_that_names_the_choice(call):
    login = private(Undecided)
    with pytest.raises(ChangeUndone, match=r'undone.*on_error="keep".*on_error="undo"') as raised:
        call(login)
    assert (type(raised.value.__cause__), login.failures) == (PermissionError, 0)


@pytest.mark.parametrize("call", CALLS.values(), ids=CALLS)
@pytest.mark.parametrize(("cls", "failures"), [(Keeping, 1), (Heir, 1), (Undoing, 0)])
def test_class_that_has_chosen_raises_its_own_error(cls, failures, call):
    login = private(cls)
    with pytest.raises(PermissionError, match="wrong password"):
        call(login)
    assert login.failures == failures


def test_only_keeping_changes_the_program():
    undoing, keeping = (replicated(on_error=choice)(Login) for choice in ("undo", "keep"))
    assert Undecided._shared_info.digest == undoing._shared_info.digest != keeping._shared_info.digest


def test_stored_object_keeps_its_state_when_its_class_chooses():
    named("it", Undecided).failures = 5
    login = named("it", replicated(version=2, on_error="keep")(Login))
    with pytest.raises(PermissionError):
        login.log_in()
    assert login.failures == 6


def test_invalid_choice_is_refused():
    with pytest.raises(ValueError, match="on_error takes"):
        replicated(on_error=True)


@pytest.mark.parametrize(("method", "says"), [("spoil", "cannot be kept"), ("attempts", "generator")])
def test_refused_call_is_undone_although_its_class_keeps_changes(method, says):
    login = private(Keeping)
    with pytest.raises(TypeError, match=says):
        getattr(login, method)()
    assert login.failures == 0


@pytest.mark.parametrize("cls", [Bank, KeepingBank])
def test_ready_made_method_is_undone_and_raises_its_own_error(cls):
    bank = private(cls)
    with pytest.raises(ValueError, match="has 0"):
        bank.transfer("ann", "bob", 5)
    assert bank.balance("bob") == 0


sizes = pytest.mark.parametrize("sent", [2, 2000], ids=["small", "large"])


@sizes
def test_only_a_change_makes_the_error_another(sent):
    outbox = private(Outbox, [], sent)
    with pytest.raises(KeyError, match="refused"):
        outbox.read_and_raise(1)
    for call in outbox.append_and_raise, outbox.delete_and_raise, lambda _: outbox.count_and_raise():
        with pytest.raises(ChangeUndone):
            call(1)
    assert (outbox.scans, outbox.sent[1]) == (0, [1])


def test_entry_that_was_only_loaded_again_has_not_changed():
    index = private(Index)
    for _ in range(2):
        with pytest.raises(KeyError):
            index.fail()
        assert list(index) == [{1, 8}] * 300


@sizes
@pytest.mark.parametrize(
    "call",
    [
        lambda outbox: outbox.drain(),
        lambda outbox: outbox.drain_as_ranges(),
        lambda outbox: outbox.scan(),
        lambda outbox: outbox.take(2),
        lambda outbox: outbox.take_lazily(2),
        lambda outbox: outbox.drain_sent(),
        lambda outbox: asyncio.run(awaited(outbox).drain()),
    ],
)
def test_generator_that_changes_object_is_undone_and_refused(call, sent):
    outbox = private(Outbox, range(3), sent)
    with pytest.raises(TypeError, match=r"generator that changes the object.*Return a list"):
        call(outbox)
    assert (list(outbox), outbox.scans, outbox.sent[1]) == ([0, 1, 2], 0, [1])


@sizes
def test_method_may_change_object_before_it_returns_a_generator(sent):
    outbox = private(Outbox, range(2), sent)
    assert (list(outbox.take_all()), list(outbox)) == ([(0, [1]), (1, [1])], [])


def test_generator_that_restores_the_object_is_not_refused():
    assert list(private(Outbox, range(3)).scan_with_flag()) == [0, 1, 2]


@pytest.mark.parametrize("cls", [Ruler, Tape])
def test_pickling_hook_does_not_run_inside_a_generator(cls):
    assert list(private(cls).measure(["a", "bb"])) == [1, 2]
