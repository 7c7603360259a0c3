# SPDX-License-Identifier: Apache-2.0
"""The machines of one test, their route to its group, and the timeline of what happened on them.

    with Group(3) as group, Machines(group.environment()) as machines:
        web1, web2 = machines("web1", "web2")
        server = web1.start("python", "-m", "shop")

Each is a host of a `Network`. The group is outside it, so one more host, "group", relays connections to the replicas.
Where the system allows no such network, machines share this host's, and everything but link faults works.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import os
import re
import site
import socket
import sys
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final, Self, overload

from dthreading._client.settings import config
from dthreading.testing import NotHere, resource
from dthreading.testing.groups import ask_each
from dthreading.testing.groups.group import ANSWER_S
from dthreading.testing.groups.reaper import Reaper
from dthreading.testing.machines.clock import Clock
from dthreading.testing.machines.hosts import Host, Network
from dthreading.testing.machines.machine import Machine
from dthreading.testing.machines.program_nemesis import ProgramNemesis
from dthreading.testing.machines.programs import Program, Scene
from dthreading.testing.relay import Relay
from dthreading.testing.story import tell

__all__ = ["Machines"]

TIMEOUT_S: Final = 60.0
"""The default timeout for all waits of a test; long enough for a busy host."""

LEASE_S: Final = 3.0
"""The programs' lease, unless DTHREADING_LEASE is set. It is short, since tests often wait for it to expire."""

GATEWAYS: Final = ("group", "outside")
"""The hosts that relay to the replicas, and to the servers given to `expose`."""

NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}")


class Machines:
    """Creates machines by name when it is called. A context manager that cleans up everything.

    Args:
        group: the variables that lead a program to its group, as `Group.environment` gives them; None: there is none.
        seed: the default seed of `nemesis`.

    """

    def __init__(self, group: Mapping[str, str] | None = None, *, seed: int | None = None) -> None:
        self._began = time.monotonic()
        self._group = dict(group or {})
        self._seed = seed
        self._machines: dict[str, Machine] = {}
        self._gateways: dict[str, Host] = {}
        self._cleanup = contextlib.ExitStack()
        self._network = self._make_network()
        keeper = self._network.keeper if isinstance(self._network, Network) else self._cleanup.enter_context(Reaper())
        self._scene = Scene(keeper, TIMEOUT_S)
        self._servers = tuple(filter(None, self._group.get("DTHREADING_SERVERS", "").split(",")))
        if self._servers:
            self._group["DTHREADING_SERVERS"] = ",".join(self._relay_to(server, "group") for server in self._servers)

    def __repr__(self) -> str:
        return f"<Machines {', '.join(self._machines)}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @overload
    def __call__(self, name: str, /, *, clocks: bool = False) -> Machine: ...
    @overload
    def __call__(self, name: str, other: str, /, *more: str, clocks: bool = False) -> tuple[Machine, ...]: ...
    def __call__(self, *names: str, clocks: bool = False) -> Machine | tuple[Machine, ...]:
        """Returns the machine of that name, or a tuple for several `names`. A machine is created on first use.

        With `clocks`, each gets a clock of its own, which `Machine.move_clock` can shift.
        """
        found = tuple(self._machine(name) for name in names)
        for machine in found:
            if clocks and machine.clock is None:
                machine.clock = Clock(self._scene.keeper.folder / f"{machine.name}.clock")
        return found[0] if len(found) == 1 else found

    @property
    def timeout(self) -> float:
        """The timeout for each wait of the test, in seconds. It may be set."""
        return self._scene.timeout

    @timeout.setter
    def timeout(self, seconds: float) -> None:
        self._scene.timeout = seconds

    @property
    def network(self) -> Network:
        """The network that connects the machines.

        Raises:
            NotHere: this system has none.

        """
        if isinstance(self._network, NotHere):
            raise NotHere(str(self._network))
        return self._network

    def expose(self, server: str) -> str:
        """Lets the machines reach `server`, a HOST:PORT that the test reaches. Returns the address for them to use."""
        return self._relay_to(server, "outside")

    def nemesis(self, *kinds: str, on: Iterable[Machine | Program | str] = (), **how: Any) -> ProgramNemesis:
        """A context manager that injects faults into the programs from `start`; with `on`, only into some of them.

        Args:
            kinds: "pause", "kill", "cut", "clock".
            on: machines, their names, or programs.
            how: `every`, `lasts` and `seed`, as for `Nemesis`.

        """
        if isinstance(on, str | Machine | Program):
            on = [on]
        chosen = [self._known(one) if isinstance(one, str) else one for one in on]

        def victims() -> list[tuple[Machine, Program]]:
            return [
                (machine, program)
                for machine in list(self._machines.values())
                for program in machine.programs
                if not chosen or machine in chosen or program in chosen
            ]

        if "cut" in kinds:
            _ = self.network
        return ProgramNemesis(self._scene, victims, self._sessions, *kinds, **{"seed": self._seed, **how})

    def check(self) -> None:
        """Raises AssertionError if a program has failed by itself and the test has not read its status."""
        if failures := [program.failure for program in self._programs() if program.failure]:
            raise AssertionError("\n".join(failures))

    def story(self) -> str:
        """A timeline of what was done to the programs, what they printed, and what they did to a `Resource`."""
        names = {f"process {pid}": program.name for program in self._programs() for pid in program.pids}
        named = functools.partial(re.sub, r"(?:MainThread of )?(process \d+)", lambda it: names.get(it[1], it[0]))
        events = [*self._scene.events, *(event for program in self._programs() for event in program.events())]
        for one in resource.in_use():
            events += [
                event._replace(who=named(event.who), what=named(event.what))
                for event in one.events()
                if event.at >= self._began
            ]
        shared = f"all machines share this host's network: {self._network}\n"
        return (shared if events and isinstance(self._network, NotHere) else "") + tell(events, self._began)

    def close(self) -> None:
        """Kills all programs, and removes the machines with their files."""
        with self._cleanup:
            for program in self._programs():
                program.close()

    # --- inside

    def _make_network(self) -> Network | NotHere:
        if self._group and importlib.util.find_spec("cryptography") is None:
            return NotHere("links between machines are encrypted, which needs: pip install cryptography")
        try:
            network = self._cleanup.enter_context(Network())
            if self._group:
                self._gateways["group"] = network.host("group", "10.77.255.1")
        except NotHere as reason:
            return reason
        return network

    def _machine(self, name: str) -> Machine:
        if not NAME.fullmatch(name) or name in GATEWAYS:
            raise ValueError(f"{name!r} is no name for a machine: give a host name, but not {' or '.join(GATEWAYS)}")
        if name not in self._machines:
            host = self._network.host(name) if isinstance(self._network, Network) else self._network
            self._machines[name] = Machine(self._scene, name, host, self._environment())
        return self._machines[name]

    def _known(self, name: str) -> Machine:
        if name not in self._machines:
            raise ValueError(f"there is no machine {name!r}: there are {', '.join(self._machines) or 'none'}")
        return self._machines[name]

    def _environment(self) -> dict[str, str]:
        """The environment for programs: the test's, with the test's import path."""
        return {
            **({"DTHREADING_LEASE": f"{LEASE_S:g}"} if self._group else {}),
            **os.environ,
            **self._group,
            "PATH": os.pathsep.join([str(Path(sys.executable).parent), os.environ.get("PATH", os.defpath)]),
            "PYTHONPATH": os.pathsep.join(_import_path()),
            "PYTHONUNBUFFERED": "1",
        }

    def _relay_to(self, server: str, gateway: str) -> str:
        host, _, port = server.rpartition(":")
        if not host or not port.isdecimal():
            raise ValueError(f"{server!r} is not HOST:PORT")
        if isinstance(self._network, NotHere):
            return server
        if gateway not in self._gateways:
            self._gateways[gateway] = self._network.host(gateway, "10.77.255.2")
        connect = functools.partial(socket.create_connection, (host.strip("[]"), int(port)))
        relay = Relay(self._gateways[gateway].listen(), connect)
        self._cleanup.callback(relay.close)
        return f"{self._gateways[gateway].address}:{relay.port}"

    def _programs(self) -> list[Program]:
        return [one for machine in self._machines.values() for one in (*machine.programs, *machine.commands)]

    def _sessions(self) -> list[dict[str, Any]]:
        """The group's sessions; none while no replica answers."""
        settings = config.Settings(servers=self._servers, secret=self._group.get("DTHREADING_SECRET_FILE"))
        answers = (ask_each(settings, [server], "sessions", (), ANSWER_S)[0] for server in self._servers)
        return next((list(rows) for rows in answers if rows is not None), [])


def _import_path() -> list[str]:
    """`sys.path` without the interpreter's own entries, which in PYTHONPATH would precede the standard library."""
    standard = Path(os.__file__).parent
    defaults = {
        standard,
        standard / "lib-dynload",
        *map(Path, site.getsitepackages()),
        Path(site.getusersitepackages()),
    }
    return list(dict.fromkeys(str(Path(path).absolute()) for path in (*sys.path, "") if Path(path) not in defaults))
