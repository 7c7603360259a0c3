# SPDX-License-Identifier: Apache-2.0
"""Each object kind is declared once in the client and once in the replicas; these tests report a missing part."""

import pytest

import dthreading
import dthreading.queue
from dthreading._client.kinds import KINDS, Family
from dthreading.testing.history.models import MODELS
from replicas import objects
from replicas.objects.base import Replicated
from tests.faults.sim.checkers.models import reference

EACH = pytest.mark.parametrize("kind", KINDS.values(), ids=list(KINDS))


def test_client_replicas_and_simulator_have_same_kinds():
    assert {*KINDS, "Object"} == set(objects.KINDS) == set(reference.MODELS)


@EACH
def test_kind_has_public_class_proxy_and_model(kind):
    package = dthreading.queue if kind.family is Family.QUEUE else dthreading
    assert kind.name in package.__all__
    assert getattr(package, kind.name) is kind.load()
    assert kind.load()._dthreading_kind == kind.name
    assert kind.load()._dthreading_proxy.probe
    assert kind.family is Family.CONDITION or MODELS[kind.name].__name__ == kind.name


@EACH
def test_replica_class_matches_kind_family(kind):
    """Commands and the pytest plugin use the family, and replicas use the class."""
    cls = objects.KINDS[kind.name]
    assert cls.operations[kind.load()._dthreading_proxy.probe[0]].reads
    assert cls.excludes == (kind.family in {Family.LOCK, Family.SEMAPHORE})
    assert (cls.releases is not Replicated.releases) == (kind.family is Family.LOCK)
    assert kind.family is Family.OTHER or cls.session_ended is not Replicated.session_ended
