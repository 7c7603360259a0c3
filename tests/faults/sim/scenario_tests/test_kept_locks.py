# SPDX-License-Identifier: Apache-2.0
"""Simulations of kept locks and semaphores, with threads preempted between any two lines."""

import random

import pytest

from dthreading.wire import messages as wire
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine.core import Machine
from replicas.objects.machine_limits import Limits
from tests.faults.sim.checkers.test_checkers import Group
from tests.faults.sim.core.kernel import NEW_SEEDS
from tests.faults.sim.runner import Options, run_group
from tests.replicas.machine.random_log import check
from tests.scale import SCALE

SEEDS = [*range(4), *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(4, 12 * SCALE))]


@pytest.mark.parametrize("seed", SEEDS)
def test_kept_lock_or_semaphore_never_has_too_many_holders(seed: int) -> None:
    """Also, fences increase, a free lock is granted, and no hold is lost in a live session or leaked."""
    assert run_group(seed, Options("keeping")).kernel.seen["keeping: a local hold"]


@pytest.mark.deep
def test_new_proxy_detaches_the_previous_one_in_the_same_entry() -> None:
    assert run_group(NEW_SEEDS[1], Options("keeping")).kernel.seen["entry: Attach that carries a Detach"]


@pytest.mark.deep
def test_interrupted_acquire_takes_no_other_holders_permit_off_the_record() -> None:
    assert run_group(2749021523, Options("keeping")).kernel.seen["program: interrupted"]


@pytest.mark.parametrize("seed", SEEDS)
def test_semaphore_matches_model_on_random_commands(seed: int) -> None:
    """This includes commands that no client would send. Restoring a snapshot at any slot gives the same state."""
    rng, group = random.Random(seed), Group()
    (machine,) = group.machines
    machine.set_limits(Limits(machine_version=MACHINE_VERSION).to_settings())
    numbers: dict[tuple[int, int], int] = {}
    kept = 0
    for step in range(1500):
        if len(machine.sessions) < 2:
            group.says(wire.Open(b"%d" % step, 2000, "simulated", ""))
        session = rng.choices([*machine.sessions.values()], (6, 1))[0]
        call_slot, token, way = rng.randrange(4), 2 * session.id + rng.randrange(2), rng.random()
        number = numbers.get((session.id, call_slot), 0)
        word: wire.ToReplica
        if not session.handles:
            kind = ("Semaphore", "BoundedSemaphore")[seed % 2]
            word = wire.Attach(session.id, step + 1, "simulated", str(step // 50), kind, (seed % 3 + 1,), 0, True)
        elif way < 0.02:
            word = wire.Close(session.id)
        elif way < (0.05 if session is next(iter(machine.sessions.values())) else 0.7):
            word = wire.Detach(session.id, *session.handles)
        elif way > 0.8:
            word = wire.Withdraw(session.id, call_slot, number, rng.random() < 0.7)
        else:
            numbers[session.id, call_slot] = number + 1
            calls = {
                "acquire": (rng.random() < 0.6,),
                "release": (1, session.id),
                "keep": (token,),
                "give_back": (token, rng.randint(-1, 4)),
                "value": (),
            }
            (operation,) = rng.choices([*calls], (3, 2, 4, 4, 1))
            word = wire.Call(session.id, call_slot, number + 1, *session.handles, operation, calls[operation], False)
        group.machines[1:] = [Machine.restore([machine.dump()])] if step % 5 == 0 else group.machines[1:]
        group.says(word)
        check(machine)
        assert machine.dump() == group.machines[1].dump()
        kept += any(known.kept for known in machine.registry.objects.values())
    assert kept > 50
