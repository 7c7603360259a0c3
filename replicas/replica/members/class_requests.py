# SPDX-License-Identifier: Apache-2.0
"""A leader's answers to requests that add, list or remove users' classes. As in member_requests.py, each request is
idempotent, and is repeated until it is done.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from dthreading.errors import ProtocolError
from dthreading.wire.classes.program import PROGRAM_BYTES_MAX, Origin, Program
from dthreading.wire.limits import NAME_BYTES_MAX
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.objects.kinds.user_object import UserObject
from replicas.objects.machine_limits import WORKERS_SINCE
from replicas.replica.members.member_requests import Answer, done, refuse, unknown_query, wait
from replicas.replica.members.version_upgrade import VersionUpgrade

__all__ = ["PREFIX", "ClassRequests"]

PREFIX: Final = "objects."
"""What the queries begin with."""

VERSION_MAX: Final = 2**31
"""The highest version of a class."""


class ClassRequests:
    """Answers from a leader's state.

    Args:
        submit: puts a command into the log.

    """

    def __init__(
        self, machine: Machine, upgrading: VersionUpgrade, submit: Callable[[log_commands.Logged], None]
    ) -> None:
        self._upgrade = upgrading
        self._machine = machine
        self._submit = submit

    def answer(self, query_name: str, arguments: tuple[Any, ...]) -> Answer:
        """The answer to `objects.<something>`.

        Raises:
            ProtocolError: the query or its arguments are unknown.

        """
        match query_name.removeprefix(PREFIX), arguments:
            case "add", (str(namespace), int(version), bytes(program), bool(replaces), *more):
                origins = [one for one in more if type(one) is bytes]  # beside numbers, which older leaders need
                return self._add(namespace, version, program, replaces, origins)
            case "constants", (str(namespace), bytes(program)) if len(program) <= PROGRAM_BYTES_MAX:
                asked = Program.decode(program)  # which of its constants have other values in the group's class?
                known = self._machine.classes.find(namespace, asked.name)
                return {**done(""), "names": asked.other_constants(Program.decode(known.data)) if known else []}
            case "list", ():
                return {**done(""), "classes": self._list()}
            case "remove", (str(namespace), str(name)):
                if self._machine.classes.find(namespace, name) is None:
                    return done(f"the group knows no class {name}")
                self._submit(log_commands.Forget(namespace, name))
                return wait(f"the class {name} is being removed")
        raise unknown_query(query_name, arguments)

    def _add(self, namespace: str, version: int, program: bytes, replaces: bool, origins: list[bytes]) -> Answer:
        if len(program) > PROGRAM_BYTES_MAX:
            return refuse(f"a class of {len(program)} bytes; PROGRAM_BYTES_MAX = {PROGRAM_BYTES_MAX} are the most")
        if not 0 < version < VERSION_MAX or len(namespace.encode(errors="replace")) > NAME_BYTES_MAX:
            return refuse(f"versions are numbers from 1 on, and namespaces have up to {NAME_BYTES_MAX} bytes")
        if self._machine.limits.machine_version < WORKERS_SINCE:
            missing = ", ".join(map(str, self._upgrade.missing(self._machine, WORKERS_SINCE)))
            return wait(f"classes need all members up and upgraded, and replica {missing or 'none'} is awaited")
        classes = self._machine.classes
        try:
            coming = Program.decode(program)
            if origins:
                coming = coming._replace(origin=Origin.decode(origins[0]))
                program = coming.encode()
        except ProtocolError as error:
            return refuse(str(error))
        if why := classes.refusals.pop((namespace, version, program), ""):
            return refuse(why)
        known = classes.find(namespace, coming.name, ready=True)
        wanted = version, coming.digest, coming.origin.environment
        if known is not None and (not known.digest or (known.version, known.digest, known.environment) == wanted):
            return done(f"the group has version {version} of {coming.name}")
        self._submit(log_commands.Define(namespace, version, program, replaces))
        return wait(f"version {version} of {coming.name} is on its way")

    def _list(self) -> list[dict[str, Any]]:
        objects = Counter(
            known.class_key for known in self._machine.registry.objects.values() if isinstance(known, UserObject)
        )
        return [
            {"name": name, "version": known.version, "namespace": namespace, "objects": objects[namespace, name]}
            for (namespace, name), known in self._machine.classes.definitions.items()
        ]
