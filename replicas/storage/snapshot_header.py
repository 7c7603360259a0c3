# SPDX-License-Identifier: Apache-2.0
"""The description of a snapshot, which is stored with it and sent to peers, and the checksum of its contents."""

import hashlib
from typing import Final, NamedTuple

import msgpack

from replicas.paxos.values import NO_BALLOT, Ballot, Configuration, decode_configuration, encode_configuration
from replicas.storage.files import SnapshotDamaged

CHECKSUM_BYTES: Final = 16


def new_checksum(contents: bytes = b"") -> hashlib.blake2b:
    """Returns the hash object whose digest, over all of a snapshot's contents, is `SnapshotHeader.checksum`."""
    return hashlib.blake2b(contents, digest_size=CHECKSUM_BYTES)


class SnapshotHeader(NamedTuple):
    """Describes a snapshot. The storage that first writes it fills in `size` and `checksum` of its contents."""

    slot: int
    configuration: Configuration
    """The configuration in force at `slot`."""
    chain: int
    """Consensus' hash chain up to and including `slot`."""
    digest: bytes
    """The machine's own digest of its state."""
    promised: Ballot = NO_BALLOT
    """At or above every ballot under which slots up to `slot` were chosen. A replica that starts from this snapshot
    promises it: those slots count as accepted, which must not be reported to a leader with a lower ballot.
    """
    size: int = 0
    checksum: bytes = b""

    def encode(self) -> bytes:
        """Returns the header as it is stored, and sent to peers."""
        chain = self.chain.to_bytes((self.chain.bit_length() + 7) // 8, "big")
        configuration = encode_configuration(self.configuration)
        fields = (self.slot, configuration, chain, self.digest, tuple(self.promised), self.size, self.checksum)
        encoded: bytes = msgpack.packb(fields)
        return encoded

    @classmethod
    def decode(cls, data: bytes) -> SnapshotHeader:
        """The inverse of `encode`. `data` may come from a peer; raises `SnapshotDamaged` if it is malformed."""
        try:
            slot, configuration, chain, digest, (round_, replica), size, checksum = msgpack.unpackb(data)
            if type(configuration) is not bytes or type(chain) is not bytes:
                raise SnapshotDamaged("A snapshot's header has a field with a wrong type.")
            header = cls(
                slot=slot,
                configuration=decode_configuration(configuration),
                chain=int.from_bytes(chain, "big"),
                digest=digest,
                promised=Ballot(round_, replica),
                size=size,
                checksum=checksum,
            )
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise SnapshotDamaged("A snapshot's header cannot be read.") from error
        if not header._is_well_formed():
            raise SnapshotDamaged("A snapshot's header has a field with a wrong type or value.")
        return header

    def _is_well_formed(self) -> bool:
        if any(type(number) is not int for number in (self.slot, self.size, *self.promised)):
            return False
        if type(self.digest) is not bytes or type(self.checksum) is not bytes:
            return False
        return self.slot > 0 and self.size >= 0 and len(self.checksum) == CHECKSUM_BYTES
