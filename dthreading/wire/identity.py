# SPDX-License-Identifier: Apache-2.0
"""The credentials of a connector: a key from a secret file, or certificates that an authority has issued."""

from typing import NamedTuple, TypeAlias

from dthreading.wire.keys import Key

__all__ = ["Certificates", "Identity"]


class Certificates(NamedTuple):
    """Files (PEM). They are read for each connection, so one that was renewed is used by itself."""

    certificate: str
    key: str = ""
    """The private key's file; "": the key is in the certificate's file."""
    authority: str = ""
    """The file of trusted authorities; "": those that the system trusts."""


Identity: TypeAlias = Key | Certificates
