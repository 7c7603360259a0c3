# SPDX-License-Identifier: Apache-2.0
"""Chooses the namespace in which each test and each fixture runs.

Each test normally gets a namespace of its own. The exception is a *lasting user* of the group: a fixture of a wider
scope, or imports whose calls cannot be replayed. Its objects must outlive a test, so tests share its namespace.
"""

import uuid
from contextlib import ExitStack
from typing import NamedTuple

import pytest

from dthreading.testing.plugin.isolation import NO_NAMESPACE, Isolation
from dthreading.wire.limits import NAME_BYTES_MAX

__all__ = ["FixtureSetup", "Namespaces"]


class FixtureSetup(NamedTuple):
    """A fixture that is being set up, and the state before it."""

    fixture: pytest.FixtureDef[object]
    former_namespace: str
    former_use_count: int


class Namespaces:
    """Moves `isolation` between namespaces, whose names all begin with `prefix`."""

    def __init__(self, isolation: Isolation, prefix: str) -> None:
        self._isolation = isolation
        self._prefix = prefix
        self._lasting_fixtures: set[pytest.FixtureDef[object]] = set()
        self._has_lasting_imports = False

    @property
    def _has_lasting_users(self) -> bool:
        return self._has_lasting_imports or bool(self._lasting_fixtures)

    def name_for(self, description: str) -> str:
        """Returns the namespace for a test or scope. A description that is too long is replaced by its hash."""
        name = (self._prefix + description).rstrip()  # a client refuses a space at the end of the variable
        if len(name.encode()) <= NAME_BYTES_MAX:
            return name
        return f"{self._prefix}{uuid.uuid5(uuid.NAMESPACE_URL, description)}"

    def begin_imports(self) -> None:
        """Enters the namespace in which the tests are collected."""
        self._isolation.enter(self.name_for("imports"))

    def end_imports(self) -> None:
        """Leaves the namespace of the imports, if their calls can be replayed."""
        can_replay = self._isolation.end_imports()
        if can_replay:
            self._isolation.enter(NO_NAMESPACE)
        else:
            self._has_lasting_imports = True

    def begin_test(self, namespace: str) -> None:
        """Enters the test's own namespace, unless there are lasting users."""
        if not self._has_lasting_users:
            self._isolation.enter(namespace)

    def end_test(self, *, has_leftovers: bool) -> None:
        """Leaves the namespace or, if the next test shares it, releases what this test has left behind."""
        if not self._has_lasting_users:
            self._isolation.enter(NO_NAMESPACE)
        elif has_leftovers:
            self._isolation.release_leftovers()

    def begin_setup(self, fixture: pytest.FixtureDef[object], node_id: str) -> FixtureSetup:
        """Enters a namespace for the fixture's scope, unless the current namespace is already in use.

        Whether the fixture needs one is known only after its setup, so `end_setup` may undo this.
        """
        former_namespace = self._isolation.namespace
        is_in_use = self._has_lasting_users or self._isolation.use_count > 0
        if not is_in_use:
            self._isolation.enter(self.name_for(f"{fixture.scope} {node_id}"))
        return FixtureSetup(fixture, former_namespace, self._isolation.use_count)

    def end_setup(self, setup: FixtureSetup, teardown: ExitStack, *, has_group: bool) -> None:
        """Makes the fixture a lasting user until `teardown` closes, if it has requested or used the group.

        `has_group` says whether it has requested the group. If it has done neither, `begin_setup` is undone.
        """
        if has_group or self._isolation.use_count > setup.former_use_count:
            self._lasting_fixtures.add(setup.fixture)
            teardown.callback(self._lasting_fixtures.discard, setup.fixture)
            self._isolation.ignore_present_leftovers()
        elif not self._has_lasting_users:
            self._isolation.enter(setup.former_namespace)
