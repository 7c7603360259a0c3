# SPDX-License-Identifier: Apache-2.0
"""What a learner stores when it is admitted."""

from replicas.paxos.values import Configuration, Member, encode_configuration
from replicas.replica.members.known_peers import Admission


def test_admission_round_trips_and_rejects_formation_records() -> None:
    genesis = Configuration("c", 1, (Member(1, "a", b"1"),), b"")
    admission = Admission(7, genesis, ((1, "a"), (5, "b")))
    assert Admission.decode(admission.encode()) == admission
    for phase in (0, 1, 2):
        assert Admission.decode(bytes([phase]) + b"...") is None


def test_identity_gives_a_founding_member_its_id_and_a_later_one_its_admission() -> None:
    genesis = Configuration("c", 1, (Member(1, "a", b"first"), Member(2, "b", b"second")), b"")
    assert Admission.of(b"\0" + encode_configuration(genesis), b"second") == (2, genesis, ())
    admitted = Admission(3, genesis, ((1, "a"),))
    assert Admission.of(admitted.encode(), b"third") == admitted
