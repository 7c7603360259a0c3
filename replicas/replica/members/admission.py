# SPDX-License-Identifier: Apache-2.0
"""What a learner receives on admission and stores in its directory: its id, the first configuration, and seeds.

It learns the log from the first slot (or a snapshot) on, so it starts with the configuration that the group was formed
with, and finds every later one in the log. The first members may be long gone, so it also stores the addresses of the
present ones.
"""

from typing import Final, NamedTuple

from dthreading.wire.codec import pack, unpack
from replicas.paxos.values import Configuration, decode_configuration, encode_configuration

__all__ = ["Admission"]

_MARK: Final = b"\x80"
"""The first byte of an encoded admission. A founding member stores a `formation.Phase` in that byte instead."""


class Admission(NamedTuple):
    """A replica's place in its group."""

    replica: int
    genesis: Configuration
    """The group as it was formed."""
    seeds: tuple[tuple[int, str], ...]
    """The (id, address) of each replica that was a member when this one was admitted."""

    def encode(self) -> bytes:
        """Returns the admission as it is sent to the learner, and stored in its identity file."""
        return _MARK + pack((self.replica, encode_configuration(self.genesis), self.seeds))

    @classmethod
    def decode(cls, data: bytes) -> Admission | None:
        """The inverse of `encode`. Returns None if `data` is not marked as an admission."""
        if not data.startswith(_MARK):
            return None
        replica, genesis, seeds = unpack(data.removeprefix(_MARK))
        return cls(replica, decode_configuration(genesis), seeds)

    @classmethod
    def of(cls, formation: bytes, incarnation: bytes) -> Admission:
        """Derives the admission from the fields of an identity file. A founding member gets one without seeds.

        `formation` must not be a `CorruptionMark`.
        """
        admission = cls.decode(formation)
        if admission is not None:
            return admission
        genesis = decode_configuration(formation[1:])  # after the byte of its `Phase`
        replica = next(member.id for member in genesis.members if member.incarnation == incarnation)
        return cls(replica, genesis, seeds=())
