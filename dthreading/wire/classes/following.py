# SPDX-License-Identifier: Apache-2.0
"""The format of a call that waits until a `@reads` method has another result."""

from hashlib import blake2b
from typing import Final

__all__ = ["CONFIG_VALUES", "DIGEST_BYTES", "FOLLOW", "FOLLOW_PREFIX", "NOTHING_SEEN", "digest_of"]

FOLLOW: Final = "follow"
"""The operation. Its arguments are the method, its encoded arguments, and the digest of the caller's last result."""

FOLLOW_PREFIX: Final = "follow "
"""A worker gets such a call with this before the method's name, and with the digest before the arguments."""

CONFIG_VALUES: Final = "<values>"
"""Takes the place of a method's name to read the values of a `Config`, whose source cannot gain a method."""

DIGEST_BYTES: Final = 16
NOTHING_SEEN: Final = bytes(DIGEST_BYTES)


def digest_of(result: bytes) -> bytes:
    """Identifies an encoded result. A version number would not do, since it starts again after a reset."""
    return blake2b(result, digest_size=DIGEST_BYTES).digest()
