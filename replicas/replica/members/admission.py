# SPDX-License-Identifier: Apache-2.0
"""What a learner receives on admission and stores in its directory: its id, the first configuration, and seeds.

It learns the log from the first slot (or a snapshot) on, so it starts with the configuration that the group was formed
with, and finds every later one in the log. The first members may be long gone, so it also stores the addresses of the
present ones.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from dthreading.wire.codec import pack, unpack
from replicas.paxos.values import Configuration, decode_configuration, encode_configuration

__all__ = ["Admission"]

_MARK: Final = b"\x80"
"""Distinguishes these bytes from those of a founding member, which begin with a `Phase`."""


class Admission(NamedTuple):
    """A replica's place in its group."""

    replica: int
    genesis: Configuration
    """The group as it was formed."""
    seeds: tuple[tuple[int, str], ...]
    """(id, address) of those who were members when it was admitted."""

    def encode(self) -> bytes:
        """For the directory's identity, and for the wire."""
        return _MARK + pack((self.replica, encode_configuration(self.genesis), self.seeds))

    @classmethod
    def decode(cls, data: bytes) -> Admission | None:
        """What `encode` gave; None when these bytes are something else."""
        if data[:1] != _MARK:
            return None
        replica, genesis, seeds = unpack(data[1:])
        return cls(replica, decode_configuration(genesis), seeds)

    @classmethod
    def of(cls, formation: bytes, incarnation: bytes) -> Admission:
        """From a directory's identity, whether its replica was admitted or is a founding member."""
        admission = cls.decode(formation)
        if admission is not None:
            return admission
        genesis = decode_configuration(formation[1:])
        return cls(next(member.id for member in genesis.members if member.incarnation == incarnation), genesis, ())
