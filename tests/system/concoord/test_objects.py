# SPDX-License-Identifier: Apache-2.0
"""The ready-made objects and the rules of waiting, without a group. The state is pickled between calls."""

import pickle
import queue
import random
import socket
from pathlib import Path

import pytest
from concoord import classes, proxygenerator, safetychecker
from concoord.rendezvous import Rendezvous

NAMES = """Counter Lock RLock Semaphore BoundedSemaphore Condition Barrier Queue Stack Log Membership MeshMembership
    JobManager Bank BinaryTree NameserverCoord Pinger""".split()  # noqa: SIM905


class Kept:
    """An object whose methods are called on behalf of process `by`, and return a result or a `Ticket`."""

    class Ticket(int): ...

    def __init__(self, name: str, *arguments: object) -> None:
        self.state = Rendezvous(classes.load(f"concoord.object.{name.lower()}.{name}"))
        self.call("__init__", *arguments)

    def call(self, name: str, *arguments: object, by: str = "a") -> object:
        self.state = pickle.loads(pickle.dumps(self.state))
        ticket, result = self.state.call(by, (1, name, arguments, {}))
        return self.Ticket(ticket) if ticket else result

    def __getattr__(self, name: str):
        return lambda *arguments, **named: self.call(name, *arguments, **named)


@pytest.mark.parametrize("name", NAMES)
def test_builtin_objects_have_proxy_and_str_and_pass_safety_check(name: str, installed: dict[str, str]) -> None:
    """The exception is the object that opens sockets."""
    package = Path(installed["PYTHONPATH"], "concoord")
    cls = classes.load(f"concoord.object.{name.lower()}.{name}")
    assert (package / "proxy" / f"{name.lower()}.py").read_text() == proxygenerator.proxy_of(cls)
    assert isinstance(Kept(name).call("__str__" if "__str__" in classes.methods_of(cls) else "__repr__"), str)
    source = (package / "object" / f"{name.lower()}.py").read_bytes()
    assert any(safetychecker.flaws(source)) == (name == "Pinger")
    assert not any(proxygenerator.cut_short(source))


@pytest.mark.parametrize(
    "text",
    ["import os.path", "from . import x", "from concoord import main", "f = [eval][0]", "().__class__.__base__"],
)
def test_safety_checker_rejects_external_access(text: str) -> None:
    assert any(safetychecker.flaws(text.encode()))


def test_lock_state_does_not_grow_with_calls_or_clients() -> None:
    lock, sizes = Kept("Lock"), set()
    for number in range(10, 100):
        lock.acquire(by=f"{number}")
        ticket = lock.acquire(by=f"{number}'")
        lock.state.left(f"{number}")
        assert lock.state.resume(ticket) is True
        lock.release(by=f"{number}'")
        lock.state.left(f"{number}'")
        sizes.add(len(pickle.dumps(lock.state)))
    assert len(sizes) == 1


@pytest.mark.parametrize(("initial", "after"), [(0, 0), (1, 1), (2, 2)])
def test_semaphore_restores_dead_clients_permits_but_not_signals(initial: int, after: int) -> None:
    semaphore = Kept("Semaphore", initial)
    semaphore.release(by="producer")
    assert [semaphore.acquire() for _ in range(initial + 1)] == [True] * (initial + 1)
    semaphore.state.left("a")
    assert semaphore.call("__repr__") == f"<DSemaphore count={after}>"


def test_semaphore_permit_released_by_other_is_not_restored_twice() -> None:
    semaphore = Kept("BoundedSemaphore")
    semaphore.acquire()
    semaphore.release(by="b")
    semaphore.state.left("a")
    assert semaphore.call("__repr__") == "<DBoundedSemaphore count=1 init=1>"


def test_barrier_ignores_dead_parties() -> None:
    barrier = Kept("Barrier", 2)
    barrier.wait()
    barrier.state.left("a")
    ticket = barrier.wait(by="b")
    assert not barrier.state.is_due(ticket)
    assert (barrier.wait(by="c"), barrier.state.resume(ticket)) == (1, 0)


def test_notify_all_resumes_waiters_one_at_a_time() -> None:
    condition = Kept("Condition")
    tickets = [condition.acquire(by=who) and condition.wait(by=who) for who in "bc"]
    condition.acquire()
    condition.notifyAll()
    assert not any(map(condition.state.is_due, tickets))
    condition.release()
    assert all(map(condition.state.is_due, tickets))
    condition.state.resume(tickets[0])
    assert not condition.state.is_due(tickets[1])
    with pytest.raises(RuntimeError, match="cannot wait on un-acquired lock"):
        condition.wait()


def test_containers_return_stored_items() -> None:
    line, stack, log, members, jobs = Kept("Queue", 2), *map(Kept, ("Stack", "Log", "Membership", "JobManager"))
    for item in "ab":
        for put in (line.put, stack.append, log.append, members.add):
            put(item)
        jobs.schedule({"name": item})
    with pytest.raises(queue.Full):
        line.put("c")
    members.remove("a")
    jobs.update({"name": "b"}, "time", 3)
    jobs.deschedule({"name": "a"})
    assert (line.get(), line.qsize(), stack.pop(), stack.get_stack()) == ("a", 1, "b", ["a"])
    assert (log.read(), members.get_members(), jobs.list_jobs()) == ("a b", {"b"}, [{"name": "b", "time": 3}])


def test_bank_debit_is_limited_to_balance() -> None:
    bank = Kept("Bank")
    assert (bank.open(1), bank.deposit(1, 10), bank.open(1), bank.debit(1, 4)) == (True, 10, False, 6)
    assert bank.debit(1, 7) is False
    with pytest.raises(ValueError, match="is no amount"):
        bank.debit(1, -1)
    assert (bank.balance(1), bank.close(1)) == (6, True)


def test_binary_tree_matches_list_model() -> None:
    tree, plain, chance = Kept("BinaryTree"), [], random.Random(1)
    for _ in range(400):
        number = chance.randrange(12)
        assert tree.find(None, number) == (number in plain)
        if chance.random() < 0.5:
            assert tree.delete(None, number) == (number in plain)
            plain.remove(number) if number in plain else None
        else:
            tree.insert(None, number)
            plain.append(number)
    assert (tree.get_size(None), tree.get_min(None), tree.get_max(None)) == (len(plain), min(plain), max(plain))
    assert 0 < tree.get_depth(None) <= len(plain)


def test_mesh_drops_node_reported_by_half_of_nodes() -> None:
    mesh = Kept("MeshMembership")
    mesh.add_group("g", 1)
    assert [mesh.approve_join("g", node, epoch)[0] for node, epoch in zip("xyzw", (1, 2, 3, 3), strict=True)] == [
        True,
        True,
        True,
        False,
    ]
    ticket = mesh.wait("g")
    mesh.notify_failure("g", 4, "z")
    assert not mesh.state.is_due(ticket)
    mesh.notify_failure("g", 4, "z")
    assert (mesh.state.resume(ticket), mesh.get_group_state("g")) == (True, (["x", "y"], 5))


def test_nameserver_stores_subdomain_nodes_by_type() -> None:
    names = Kept("NameserverCoord")
    for node in "xy":
        names.addnodetosubdomain("shop", "1", node)
    assert [names.delnodefromsubdomain("shop", 1, "x") for _ in range(2)] == [True, False]
    assert (names.getnodes("shop.openreplica.org."), names.getsubdomains()) == ({1: {"y"}}, ["shop"])


def test_pinger_counts_unanswered_pings(nobody: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("concoord.object.pinger.PING_S", 60)
    pinger = Kept("Pinger")
    with socket.create_server(("127.0.0.1", 0)) as server:
        somebody = "{}:{}".format(*server.getsockname())
        pinger.add(somebody)
        pinger.add(nobody)
        pinger.ping_members()
        assert pinger.ping_members() == {somebody: 0, nobody: 2}
