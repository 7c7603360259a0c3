# SPDX-License-Identifier: Apache-2.0
"""How the data directory overrides a replica's options, and whether the replica forms or joins a group."""

from dataclasses import replace

import pytest

from replicas.daemon.settings.address import BadOptions
from replicas.daemon.settings.options import Options, parse
from replicas.daemon.startup.start_mode import apply_stored_placement, choose_start_mode
from replicas.paxos.values import Configuration, Member, encode_configuration
from replicas.replica.formation import Formation, Phase
from replicas.replica.members.known_peers import Admission
from replicas.storage import MemoryStorage

A, B, C, D = (f"127.0.0.1:{port}" for port in range(7001, 7005))
THREE = Configuration("group", 1, (Member(1, A, b"1"), Member(2, B, b"own"), Member(3, C, b"3")), b"")
LEARNER = Admission(4, THREE, ((1, A),))


def options(arguments: str = "") -> Options:
    return parse(["--memory", *arguments.split()], {"XDG_STATE_HOME": "/nonexistent"})


def storage(formation: bytes | None = None) -> MemoryStorage:
    made = MemoryStorage()
    made.format(b"own")
    if formation is not None:
        made.form(formation)
    return made


def founder_of(configuration: Configuration) -> MemoryStorage:
    return storage(bytes([Phase.FORMED]) + encode_configuration(configuration))


def test_new_directory_leaves_options_unchanged() -> None:
    given = options(f"--listen {B} --cluster {A},{B},{C}")
    assert apply_stored_placement(given, storage()) == given


def test_new_directory_raises_problem_of_options() -> None:
    with pytest.raises(BadOptions, match="a bad list"):
        apply_stored_placement(replace(options(), address_error="a bad list"), storage())


def test_member_without_options_takes_id_and_addresses_from_directory() -> None:
    found = apply_stored_placement(options(), founder_of(THREE))
    assert (found.replica, str(found.address), str(found.listen), found.address_error) == (2, B, B, "")
    assert [str(address) for address in found.cluster] == [A, B, C]


def test_unknown_cluster_list_is_overridden_and_reported() -> None:
    found = apply_stored_placement(options(f"--listen {B} --cluster {B},{C},{D}"), founder_of(THREE))
    assert (found.replica, [str(address) for address in found.cluster]) == (2, [A, B, C])
    assert "which have never been the members of this replica's group" in found.address_error


def test_member_at_other_address_is_refused() -> None:
    with pytest.raises(BadOptions, match=f"is the data directory of replica 2 at {B}, but this one was started at {D}"):
        apply_stored_placement(options(f"--listen {D}"), founder_of(THREE))


def test_only_member_may_change_its_address() -> None:
    found = apply_stored_placement(options(f"--listen {D}"), founder_of(THREE._replace(members=THREE.members[1:2])))
    assert (found.replica, str(found.address), found.cluster) == (2, D, (found.address,))


def test_admitted_learner_takes_id_from_directory() -> None:
    assert apply_stored_placement(options(f"--listen {D} --join {A}"), storage(LEARNER.encode())).replica == 4


def test_new_replica_forms_group_unless_it_joins() -> None:
    formation = choose_start_mode(options(f"--listen {B} --cluster {A},{B},{C}"), storage(), 0)
    assert (formation.replica, formation.phase) == (2, Phase.EMPTY)
    assert choose_start_mode(options(f"--listen {D} --join {A}"), storage(), 0) is None


def test_founder_resumes_its_group_despite_join_option() -> None:
    directory = founder_of(THREE)
    formation = choose_start_mode(apply_stored_placement(options(f"--listen {B} --join {A}"), directory), directory, 0)
    assert isinstance(formation, Formation)
    assert formation.take().formed == THREE


def test_admitted_learner_resumes_from_stored_admission() -> None:
    assert choose_start_mode(options(f"--listen {D}"), storage(LEARNER.encode()), 0) == LEARNER
