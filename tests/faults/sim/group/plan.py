# SPDX-License-Identifier: Apache-2.0
"""A simulation's plan as data: participants, workloads and the fault schedule. Drawn from a seed, whole or in part.

Each part has a name (m3 is a fault, c2 a client) and its own rng, so a plan with parts left out gives much the
same simulation. That is how a failing plan is shrunk, and how the shrunk plan is named on a command line.
"""

from __future__ import annotations

import random
from collections.abc import Collection
from typing import NamedTuple

FAULTS_US = 50_000_000
"""How long things go wrong: many leases, elections and snapshots."""

CHANGING_SHARE = 0.22
"""Of all simulations. Where members change there are more replicas, so those simulations are shorter."""
CHANGING_FAULTS_US = 25_000_000

GUARDED_FIRST, GUARDED_EVERY = 11, 16
"""The simulations that have guests: by their seeds alone, so that all others are what they would be without."""
GUARDED_FAULTS_US = 25_000_000

CLASSES_FIRST, CLASSES_EVERY = 30, 16
"""The simulations in which there are users' classes: by their seeds alone, likewise."""
CLASSES_FAULTS_US = 25_000_000
RESTLESS_FIRST, RESTLESS_EVERY = 3, 16
"""The simulations whose leaders change faster than leases end, by their seeds alone as well."""
RESTLESS_EVERY_US = 400_000

CALLS_A_SECOND = (6, 12, 25)
"""How much all clients of a simulation ask together, roughly. Each call costs the simulator the same, so a busier
simulation is not a better one, only a denser; what finds faults is how calls and mishaps meet."""


class Mishap(NamedTuple):
    """Something that goes wrong at a moment. Whom it strikes depends on how things stand then, and on `seed`."""

    name: str
    at_us: int
    kind: str
    seed: int


class Action(NamedTuple):
    """An operator sets out to change the members at a moment. How, depends on how things stand then, and on `seed`."""

    name: str
    at_us: int
    kind: str
    seed: int


class Part(NamedTuple):
    """A client process's part: the objects it uses, each "kind:name", and how long its threads think, on average."""

    name: str
    uses: tuple[str, ...]
    think_s: float


class Visit(NamedTuple):
    """A client that has to show who it is: `kind` says with what, and what comes of it (see guests.py)."""

    name: str
    kind: str
    seed: int


class Bring(NamedTuple):
    """Somebody brings a class into the group at a moment: the one of that number in `classes.VERSIONS`."""

    name: str
    at_us: int
    number: int
    seed: int


class Plan(NamedTuple):
    """One simulation."""

    seed: int
    replicas: int
    trouble_us: int
    core_only: bool
    """In the end only a quorum heals, and other faults stay for ever (see mishaps.py)."""
    delay_us: tuple[int, int]
    straggle: float
    snapshot_every: int
    clients: tuple[Part, ...]
    mishaps: tuple[Mishap, ...]
    moments: tuple[int, ...] = ()
    """When mishaps strike, those that are left out included: threads like to be at work then."""
    actions: tuple[Action, ...] = ()
    """Where there are none, the members stay as they are."""
    visits: tuple[Visit, ...] = ()
    """Where there are none, all clients come by a way that the system guards."""
    brings: tuple[Bring, ...] = ()
    """Where there are none, the group knows of no users' classes."""
    programs: bool = False
    """Its clients run programs as users write them (see programs_world.py)."""
    keeping: bool = False
    """And those use locks that stay in their processes (see keeping_world.py)."""
    coroutines: bool = False
    containers: bool = False
    """Its programs share containers."""
    read_write: bool = False
    """And those are of asyncio (see coroutines_world.py)."""
    deadlocks: bool = False
    """Or they deadlock (see deadlocks_world.py)."""
    queues: bool = False
    """Its clients use batches and blocks (see scenarios/queue_blocks.py)."""
    database: bool = False
    """A database keeps the log (see database_world.py)."""

    def without(self, names: Collection[str]) -> Plan:
        """The same simulation with less in it."""
        return self._replace(
            clients=tuple(part for part in self.clients if part.name not in names),
            mishaps=tuple(mishap for mishap in self.mishaps if mishap.name not in names),
            actions=tuple(action for action in self.actions if action.name not in names),
            visits=tuple(visit for visit in self.visits if visit.name not in names),
            brings=tuple(bring for bring in self.brings if bring.name not in names),
        )

    @property
    def parts(self) -> list[str]:
        """The names of all that can be left out."""
        return [part.name for part in (*self.mishaps, *self.clients, *self.actions, *self.visits, *self.brings)]


class Menu(NamedTuple):
    """What there is to draw from: mishaps with their weights, and objects ("kind:name") with theirs."""

    mishaps: dict[str, float]
    objects: dict[str, float]
    actions: dict[str, float] = {}  # noqa: RUF012 - never changed
    """What operators may want, with its weight; and mishaps that strike only where members change."""
    upsets: dict[str, float] = {}  # noqa: RUF012
    guests: tuple[str, ...] = ()
    """Their kinds."""
    classes: tuple[str, ...] = ()
    """Objects of users' classes."""
    versions: int = 0
    """How many classes there are to be brought, each version counted."""
    restless: dict[str, float] = {}  # noqa: RUF012
    """The mishaps of simulations whose leaders change all the time."""


def drawn(
    seed: int,
    menu: Menu,
    *,
    replicas: int | None = None,
    clients: int | None = None,
    trouble_us: int = FAULTS_US,
    core_only: bool | None = None,
) -> Plan:
    """The simulation of a seed. What is given is not drawn, and changes nothing else that is."""
    rng = random.Random(f"{seed}/plan")
    some_replicas = rng.choice((3, 3, 3, 3, 5, 5, 7))
    some_clients = rng.choice((2, 4, 8))
    some_core_only = rng.random() < 0.25
    plan = Plan(
        seed=seed,
        replicas=some_replicas if replicas is None else replicas,
        trouble_us=trouble_us,
        core_only=some_core_only if core_only is None else core_only,
        delay_us=rng.choice(((50, 300), (100, 3_000), (1_000, 20_000))),
        straggle=rng.choice((0.0, 0.01)),
        snapshot_every=rng.choice((12, 50, 300, 1_000_000)),
        clients=(),
        mishaps=(),
    )
    drawn_mishaps = _mishaps(seed, menu, trouble_us)
    plan = plan._replace(
        clients=_clients(seed, menu, some_clients if clients is None else clients),
        mishaps=drawn_mishaps,
        moments=tuple(mishap.at_us for mishap in drawn_mishaps),
    )
    plan = _with_guests(_with_changes(plan, menu, core_only=core_only), menu, core_only=core_only)
    return _with_restless_leaders(_with_classes(plan, menu, core_only=core_only), menu)


def _clients(seed: int, menu: Menu, count: int) -> tuple[Part, ...]:
    """Everybody uses most of what the simulation has, so that they meet."""
    rng = random.Random(f"{seed}/clients")
    stock = [name for name, weight in menu.objects.items() if rng.random() < weight] or [*menu.objects][:1]
    rate = rng.choice(CALLS_A_SECOND)
    parts = []
    for number in range(1, count + 1):
        uses = tuple(name for name in stock if rng.random() < 0.8) or (rng.choice(stock),)
        parts.append((f"c{number}", uses))
    threads = sum(len(uses) for _, uses in parts)
    # A turn of a thread is two or three calls, and some uses have several threads.
    return tuple(Part(name, uses, 3.0 * threads / rate) for name, uses in parts)


def _mishaps(seed: int, menu: Menu, trouble_us: int) -> tuple[Mishap, ...]:
    """Each kind strikes in about half of all simulations, so that they are met alone and together."""
    rng = random.Random(f"{seed}/mishaps")
    weights = {kind: weight * rng.choice((0.0, 1.0, 2.0)) for kind, weight in menu.mishaps.items()}
    every_us = rng.choice((300_000, 1_000_000, 3_000_000))
    mishaps: list[Mishap] = []
    now_us = 0
    if not any(weights.values()):
        return ()
    while (now_us := now_us + rng.randint(1, 2 * every_us)) < trouble_us:
        (kind,) = rng.choices([*weights], [*weights.values()])
        mishaps.append(Mishap(f"m{len(mishaps)}", now_us, kind, rng.getrandbits(32)))
    return tuple(mishaps)


def _with_changes(plan: Plan, menu: Menu, *, core_only: bool | None) -> Plan:
    """In some simulations members come and go. These have chance of their own, so all others are what they would be."""
    rng = random.Random(f"{plan.seed}/members")
    if not menu.actions or rng.random() >= CHANGING_SHARE or core_only:
        return plan
    trouble_us = min(plan.trouble_us, CHANGING_FAULTS_US)
    weights = {kind: weight * rng.choice((0.0, 1.0, 2.0)) for kind, weight in menu.actions.items()}
    weights = weights if any(weights.values()) else menu.actions
    actions: list[Action] = []
    every_us = rng.choice((2_000_000, 5_000_000))
    now_us = rng.randint(200_000, 3_000_000)
    while now_us < trouble_us:
        (kind,) = rng.choices([*weights], [*weights.values()])
        actions.append(Action(f"w{len(actions)}", now_us, kind, rng.getrandbits(32)))
        now_us += rng.randint(1, 2 * every_us)
    upsets: list[Mishap] = []
    now_us = 0
    while menu.upsets and (now_us := now_us + rng.randint(1, 4_000_000)) < trouble_us:
        (kind,) = rng.choices([*menu.upsets], [*menu.upsets.values()])
        upsets.append(Mishap(f"u{len(upsets)}", now_us, kind, rng.getrandbits(32)))
    return plan._replace(
        trouble_us=trouble_us,
        core_only=False,
        replicas=min(plan.replicas, 5),
        mishaps=(*(mishap for mishap in plan.mishaps if mishap.at_us < trouble_us), *upsets),
        actions=tuple(actions),
    )


def _with_guests(plan: Plan, menu: Menu, *, core_only: bool | None) -> Plan:
    """In some simulations clients come by the network, each with what it has to show."""
    if not menu.guests or plan.actions or core_only or plan.seed % GUARDED_EVERY != GUARDED_FIRST:
        return plan
    rng = random.Random(f"{plan.seed}/guests")
    trouble_us = min(plan.trouble_us, GUARDED_FAULTS_US)
    return plan._replace(
        trouble_us=trouble_us,
        core_only=False,
        replicas=min(plan.replicas, 5),
        clients=plan.clients[:4],
        mishaps=tuple(mishap for mishap in plan.mishaps if mishap.at_us < trouble_us),
        visits=tuple(Visit(f"g{n}", kind, rng.getrandbits(32)) for n, kind in enumerate(menu.guests)),
    )


def _with_classes(plan: Plan, menu: Menu, *, core_only: bool | None) -> Plan:
    """In some simulations there are objects of users' classes, which come while everybody is at work."""
    first = plan.seed >= CLASSES_FIRST and plan.seed % CLASSES_EVERY == CLASSES_FIRST % CLASSES_EVERY
    if not menu.classes or plan.actions or plan.visits or core_only or not first:
        return plan
    rng = random.Random(f"{plan.seed}/classes")
    trouble_us = min(plan.trouble_us, CLASSES_FAULTS_US)
    moments = sorted(int(0.6 * trouble_us * rng.random() ** 3) for _ in range(menu.versions))  # mostly early
    return plan._replace(
        trouble_us=trouble_us,
        core_only=False,
        replicas=min(plan.replicas, 5),
        clients=tuple(part._replace(uses=(*menu.classes, *part.uses[:2])) for part in plan.clients[:4]),
        mishaps=tuple(mishap for mishap in plan.mishaps if mishap.at_us < trouble_us),
        brings=tuple(Bring(f"b{n}", at_us, n, rng.getrandbits(32)) for n, at_us in enumerate(moments)),
    )


def _with_restless_leaders(plan: Plan, menu: Menu) -> Plan:
    """In some simulations hardly a leader leads for as long as a lease, and nothing else befalls the replicas."""
    if not menu.restless or plan.actions or plan.seed % RESTLESS_EVERY != RESTLESS_FIRST:
        return plan
    rng = random.Random(f"{plan.seed}/restless")
    kinds = rng.choices([*menu.restless], [*menu.restless.values()], k=plan.trouble_us // RESTLESS_EVERY_US)
    mishaps = [
        Mishap(f"m{n}", n * RESTLESS_EVERY_US + rng.randrange(RESTLESS_EVERY_US), kind, rng.getrandbits(32))
        for n, kind in enumerate(kinds)
    ]
    return plan._replace(mishaps=tuple(mishaps), moments=tuple(mishap.at_us for mishap in mishaps))
