# SPDX-License-Identifier: Apache-2.0
"""User classes for simulations: each version both as a bundled program and as the class itself."""

from typing import Any, Final, NamedTuple

from dthreading.objects.bundling.bundler import pack
from dthreading.wire.classes.data import DataCodec
from dthreading.wire.classes.program import ClassOptions, version_prefix
from tests.faults.sim.classes import alarm_clock, ledger, office, tills, version1, version2

__all__ = [
    "ALARM_CLOCK",
    "ALL_VERSIONS",
    "CREWS",
    "DATA",
    "DEPOT",
    "LEDGER",
    "OFFICE",
    "SIGHT",
    "TILLS",
    "VERSIONS",
    "Version",
    "made_of",
]

DATA: Final = DataCodec({})
"""The codec for their arguments and results, which are plain data only."""
SIGHT: Final = ("sight", DATA.dumps([]))
"""The call that returns the whole state of any of these classes."""


class Version(NamedTuple):
    """One version of a class."""

    name: str
    number: int
    digest: str
    program: bytes
    cls: type[Any]
    serves: tuple[int, ...] = ()

    @property
    def prefix(self) -> str:
        """What precedes the names of the methods in its programs' calls."""
        return version_prefix(self.number) if self.serves else ""


def _version(cls: type[Any], number: int, *, of: str = "") -> Version:
    """Bundle a class. `of` is the module of its earlier versions, under whose name this one is bundled too."""
    program = pack(cls).program
    if of:
        parts = tuple([part._replace(module=of) if part.module == cls.__module__ else part for part in program.parts])
        program = program._replace(name=f"{of}.{cls.__name__}", parts=parts)
    return Version(program.name, number, program.digest, program.encode(), cls)


def _till(cls: type[Any], number: int, *serves: int) -> Version:
    """Bundle a version of `Till`."""
    module = tills.__name__
    name = f"{module}.Till"
    renamed = (name, f"{module}.{cls.__name__}"), (f"{module}.Sale", f"{module}.{cls.record.__name__}")
    program = pack(cls).program._replace(name=name, options=ClassOptions(serves, renamed))
    return Version(name, number, program.digest, program.encode(), cls, serves)


DEPOT: Final = _version(version1.Depot, 1)
CREWS: Final = (_version(version1.Crew, 1), _version(version2.Crew, 2, of=version1.__name__))
OFFICE: Final = _version(office.Office, 1)
ALARM_CLOCK: Final = _version(alarm_clock.AlarmClock, 1)
LEDGER: Final = _version(ledger.Ledger, 1)
"""No model knows it, so it is not in `ALL_VERSIONS`."""
VERSIONS: Final = (DEPOT, *CREWS)
"""Those that random plans install."""
TILLS: Final = (
    _till(tills.Till, 1),
    _till(tills.Reordered, 2),
    _till(tills.Broken, 3, 2),
    _till(tills.Taxed, 4, 2, 3),
    _till(tills.Reordered, 5, 2, 4),
)
"""Those of scenarios/deploys.py."""
ALL_VERSIONS: Final = (*VERSIONS, *TILLS, OFFICE, ALARM_CLOCK)


def made_of(version: Version, *arguments: Any) -> tuple[Any, ...]:
    """Return the arguments of an attachment to an object of that class."""
    return version.name, DATA.dumps([list(arguments), {}]), version.number, version.digest
