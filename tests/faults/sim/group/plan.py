# SPDX-License-Identifier: Apache-2.0
"""A simulation's plan as data: participants, workloads and the fault schedule. Drawn from a seed, whole or in part.

Each part has a name (m3 is a fault, c2 a client) and its own rng, so a plan with parts left out gives much the
same simulation. That is how a failing plan is shrunk, and how the shrunk plan is named on a command line.
"""

import random
from collections.abc import Collection
from typing import NamedTuple

FAULTS_US = 50_000_000
"""The duration of the fault phase: many leases, elections and snapshots."""

CHANGING_SHARE = 0.22
"""The share of simulations with membership changes. They have more replicas, so they are shorter."""
CHANGING_FAULTS_US = 25_000_000

GUARDED_FIRST, GUARDED_EVERY = 11, 16
"""The seeds that have guests. They are selected by number, so that the other seeds are unaffected."""
GUARDED_FAULTS_US = 25_000_000

CLASSES_FIRST, CLASSES_EVERY = 30, 16
"""The seeds that have user classes, also selected by number."""
CLASSES_FAULTS_US = 25_000_000
RESTLESS_FIRST, RESTLESS_EVERY = 3, 16
"""The seeds whose leaders change faster than leases expire, also selected by number."""
RESTLESS_EVERY_US = 400_000

CALLS_A_SECOND = (6, 12, 25)
"""The approximate total call rates. A higher rate only costs more: bugs are found by how calls and faults overlap."""


class Fault(NamedTuple):
    """A scheduled fault. Its target depends on the state at that time and on `seed`."""

    name: str
    at_us: int
    kind: str
    seed: int


class Action(NamedTuple):
    """A scheduled membership change by an operator. Its details depend on the state at that time and on `seed`."""

    name: str
    at_us: int
    kind: str
    seed: int


class Part(NamedTuple):
    """A client process: the objects that it uses, each as "kind:name", and its threads' mean think time."""

    name: str
    uses: tuple[str, ...]
    think_s: float


class GuestPlan(NamedTuple):
    """A client that must authenticate. `kind` gives its credentials and their outcome (see network_clients.py)."""

    name: str
    kind: str
    seed: int


class ClassInstall(NamedTuple):
    """A scheduled installation of a user class, given by its index in `classes.VERSIONS`."""

    name: str
    at_us: int
    number: int
    seed: int


class Plan(NamedTuple):
    """The plan of one simulation."""

    seed: int
    replicas: int
    faults_us: int
    core_only: bool
    """Whether only a quorum heals at the end, while the other faults stay forever (see injectors/permanent.py)."""
    delay_us: tuple[int, int]
    straggle: float
    snapshot_every: int
    clients: tuple[Part, ...]
    faults: tuple[Fault, ...]
    moments: tuple[int, ...] = ()
    """The times of all faults, including omitted ones. Threads prefer to be active at those times."""
    actions: tuple[Action, ...] = ()
    """The membership changes, if any."""
    visits: tuple[GuestPlan, ...] = ()
    """The authenticating clients, if any. All other clients are trusted."""
    brings: tuple[ClassInstall, ...] = ()
    """The installations of user classes, if any."""

    def without(self, names: Collection[str]) -> Plan:
        """Return the plan without the named parts."""
        return self._replace(
            clients=tuple(part for part in self.clients if part.name not in names),
            faults=tuple(fault for fault in self.faults if fault.name not in names),
            actions=tuple(action for action in self.actions if action.name not in names),
            visits=tuple(visit for visit in self.visits if visit.name not in names),
            brings=tuple(bring for bring in self.brings if bring.name not in names),
        )

    @property
    def parts(self) -> list[str]:
        """The names of all parts that can be omitted."""
        return [part.name for part in (*self.faults, *self.clients, *self.actions, *self.visits, *self.brings)]


class Menu(NamedTuple):
    """What a plan is drawn from: the faults and the objects ("kind:name"), each with its weight."""

    faults: dict[str, float]
    objects: dict[str, float]
    actions: dict[str, float] = {}  # noqa: RUF012 - never changed
    """The operator actions, with their weights."""
    upsets: dict[str, float] = {}  # noqa: RUF012
    guests: tuple[str, ...] = ()
    """The kinds of guests."""
    classes: tuple[str, ...] = ()
    """The objects of user classes."""
    versions: int = 0
    """The number of class versions to install."""
    restless: dict[str, float] = {}  # noqa: RUF012
    """The faults of the simulations whose leaders change constantly."""


def drawn(
    seed: int,
    menu: Menu,
    *,
    replicas: int | None = None,
    clients: int | None = None,
    faults_us: int = FAULTS_US,
    core_only: bool | None = None,
) -> Plan:
    """Draw the plan of a seed. Arguments that are given override a drawn value without changing the others."""
    rng = random.Random(f"{seed}/plan")
    some_replicas = rng.choice((3, 3, 3, 3, 5, 5, 7))
    some_clients = rng.choice((2, 4, 8))
    some_core_only = rng.random() < 0.25
    plan = Plan(
        seed=seed,
        replicas=some_replicas if replicas is None else replicas,
        faults_us=faults_us,
        core_only=some_core_only if core_only is None else core_only,
        delay_us=rng.choice(((50, 300), (100, 3_000), (1_000, 20_000))),
        straggle=rng.choice((0.0, 0.01)),
        snapshot_every=rng.choice((12, 50, 300, 1_000_000)),
        clients=(),
        faults=(),
    )
    drawn_faults = _draw_faults(seed, menu, faults_us)
    plan = plan._replace(
        clients=_clients(seed, menu, some_clients if clients is None else clients),
        faults=drawn_faults,
        moments=tuple(fault.at_us for fault in drawn_faults),
    )
    plan = _with_guests(_with_changes(plan, menu, core_only=core_only), menu, core_only=core_only)
    return _with_restless_leaders(_with_classes(plan, menu, core_only=core_only), menu)


def _clients(seed: int, menu: Menu, count: int) -> tuple[Part, ...]:
    """Draw the clients. Each uses most of the objects, so that they contend."""
    rng = random.Random(f"{seed}/clients")
    stock = [name for name, weight in menu.objects.items() if rng.random() < weight] or [*menu.objects][:1]
    rate = rng.choice(CALLS_A_SECOND)
    parts = []
    for number in range(1, count + 1):
        uses = tuple(name for name in stock if rng.random() < 0.8) or (rng.choice(stock),)
        parts.append((f"c{number}", uses))
    threads = sum(len(uses) for _, uses in parts)
    # One iteration of a thread makes two or three calls, and some workloads have several threads.
    return tuple(Part(name, uses, 3.0 * threads / rate) for name, uses in parts)


def _draw_faults(seed: int, menu: Menu, faults_us: int) -> tuple[Fault, ...]:
    """Draw the faults. Each kind is in about half of all plans, so that kinds occur both alone and combined."""
    rng = random.Random(f"{seed}/mishaps")
    weights = {kind: weight * rng.choice((0.0, 1.0, 2.0)) for kind, weight in menu.faults.items()}
    every_us = rng.choice((300_000, 1_000_000, 3_000_000))
    faults: list[Fault] = []
    now_us = 0
    if not any(weights.values()):
        return ()
    while (now_us := now_us + rng.randint(1, 2 * every_us)) < faults_us:
        (kind,) = rng.choices([*weights], [*weights.values()])
        faults.append(Fault(f"m{len(faults)}", now_us, kind, rng.getrandbits(32)))
    return tuple(faults)


def _with_changes(plan: Plan, menu: Menu, *, core_only: bool | None) -> Plan:
    """Add membership changes to some plans. They use their own rng, so that other plans are unaffected."""
    rng = random.Random(f"{plan.seed}/members")
    if not menu.actions or rng.random() >= CHANGING_SHARE or core_only:
        return plan
    faults_us = min(plan.faults_us, CHANGING_FAULTS_US)
    weights = {kind: weight * rng.choice((0.0, 1.0, 2.0)) for kind, weight in menu.actions.items()}
    weights = weights if any(weights.values()) else menu.actions
    actions: list[Action] = []
    every_us = rng.choice((2_000_000, 5_000_000))
    now_us = rng.randint(200_000, 3_000_000)
    while now_us < faults_us:
        (kind,) = rng.choices([*weights], [*weights.values()])
        actions.append(Action(f"w{len(actions)}", now_us, kind, rng.getrandbits(32)))
        now_us += rng.randint(1, 2 * every_us)
    upsets: list[Fault] = []
    now_us = 0
    while menu.upsets and (now_us := now_us + rng.randint(1, 4_000_000)) < faults_us:
        (kind,) = rng.choices([*menu.upsets], [*menu.upsets.values()])
        upsets.append(Fault(f"u{len(upsets)}", now_us, kind, rng.getrandbits(32)))
    return plan._replace(
        faults_us=faults_us,
        core_only=False,
        replicas=min(plan.replicas, 5),
        faults=(*(fault for fault in plan.faults if fault.at_us < faults_us), *upsets),
        actions=tuple(actions),
    )


def _with_guests(plan: Plan, menu: Menu, *, core_only: bool | None) -> Plan:
    """Add authenticating network clients to some plans."""
    if not menu.guests or plan.actions or core_only or plan.seed % GUARDED_EVERY != GUARDED_FIRST:
        return plan
    rng = random.Random(f"{plan.seed}/guests")
    faults_us = min(plan.faults_us, GUARDED_FAULTS_US)
    return plan._replace(
        faults_us=faults_us,
        core_only=False,
        replicas=min(plan.replicas, 5),
        clients=plan.clients[:4],
        faults=tuple(fault for fault in plan.faults if fault.at_us < faults_us),
        visits=tuple(GuestPlan(f"g{n}", kind, rng.getrandbits(32)) for n, kind in enumerate(menu.guests)),
    )


def _with_classes(plan: Plan, menu: Menu, *, core_only: bool | None) -> Plan:
    """Add objects of user classes to some plans. The classes are installed under load."""
    first = plan.seed >= CLASSES_FIRST and plan.seed % CLASSES_EVERY == CLASSES_FIRST % CLASSES_EVERY
    if not menu.classes or plan.actions or plan.visits or core_only or not first:
        return plan
    rng = random.Random(f"{plan.seed}/classes")
    faults_us = min(plan.faults_us, CLASSES_FAULTS_US)
    moments = sorted(int(0.6 * faults_us * rng.random() ** 3) for _ in range(menu.versions))  # mostly early
    return plan._replace(
        faults_us=faults_us,
        core_only=False,
        replicas=min(plan.replicas, 5),
        clients=tuple(part._replace(uses=(*menu.classes, *part.uses[:2])) for part in plan.clients[:4]),
        faults=tuple(fault for fault in plan.faults if fault.at_us < faults_us),
        brings=tuple(ClassInstall(f"b{n}", at_us, n, rng.getrandbits(32)) for n, at_us in enumerate(moments)),
    )


def _with_restless_leaders(plan: Plan, menu: Menu) -> Plan:
    """In some plans, make leaders rarely last a whole lease, with no other faults of the replicas."""
    if not menu.restless or plan.actions or plan.seed % RESTLESS_EVERY != RESTLESS_FIRST:
        return plan
    rng = random.Random(f"{plan.seed}/restless")
    kinds = rng.choices([*menu.restless], [*menu.restless.values()], k=plan.faults_us // RESTLESS_EVERY_US)
    faults = [
        Fault(f"m{n}", n * RESTLESS_EVERY_US + rng.randrange(RESTLESS_EVERY_US), kind, rng.getrandbits(32))
        for n, kind in enumerate(kinds)
    ]
    return plan._replace(faults=tuple(faults), moments=tuple(fault.at_us for fault in faults))
