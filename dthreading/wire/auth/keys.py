# SPDX-License-Identifier: Apache-2.0
"""Credentials, and the secret file that clients and replicas share: its format, its permissions, and how it is made.

One line is the group's secret in hexadecimal. A second may stand below it while the secret is rotated: a connector uses
the first, and a replica accepts all. Clients may have a grant instead (see `grants`). In a replica's file, a line
"revoked ID" revokes the grant with that id. A "#" begins a comment, and blank lines are ignored.
"""

# ruff: noqa: UP020, UP029 - `io.open` is not affected when a user's test patches the builtin `open`

import contextlib
import hashlib
import os
import stat
from io import open
from typing import TYPE_CHECKING, Final, NamedTuple, Self, TypeAlias

from dthreading._system.modules.lazy_import import loading
from dthreading._system.platforms import IS_POSIX
from dthreading._system.private_files import chown_to_folder_owner, home_folder, make_folders
from dthreading._system.spellings import is_secret
from dthreading._system.text import text_of
from dthreading.errors import NotAuthenticated, ProtocolError

if TYPE_CHECKING:
    from pathlib import Path

__all__ = ["Certificates", "Identity", "Key", "Keys", "default_secret_path", "load_keys", "make_keys", "read_keys"]

SECRET_BYTES: Final = 32
"""256 random bits; written as hexadecimal in the file."""

FILE_BYTES_MAX: Final = 256 * 1024
"""Room for fifteen thousand revocations. A log or a device that is named by mistake fails at once."""

SECRETS_MAX: Final = 4
"""The most secrets accepted at one time; a rotation needs two. A replica proves all of them in one small frame."""

PUNCTUATION: Final = "\"'`\u2018\u2019\u201c\u201d<>;"
"""What people leave around an id that they copy."""


class Key(NamedTuple):
    """The credential in one line of the file."""

    secret: bytes
    group: str
    """The group's fingerprint, which reveals nothing of the secret."""
    grant: str = ""
    """The text of the grant whose key it is; "": it is the secret itself."""

    @classmethod
    def of(cls, secret: bytes) -> Self:
        """The key for the group's secret itself."""
        return cls(secret, hashlib.sha256(b"dthreading group" + secret).hexdigest()[:16])


class Keys(NamedTuple):
    """What a secret file holds: at least one key."""

    all: tuple[Key, ...]
    revoked: frozenset[str] = frozenset()
    """The ids of revoked grants."""

    @classmethod
    def of(cls, *secrets: bytes) -> Self:
        """The keys for these secrets."""
        return cls(tuple(map(Key.of, secrets)))

    @property
    def first(self) -> Key:
        """The key that a connector uses."""
        return self.all[0]


class Certificates(NamedTuple):
    """PEM files that an authority has issued. They are read for each connection, so a renewal needs no restart."""

    certificate: str
    key: str = ""
    """The private key's file; "": the key is in the certificate's file."""
    authority: str = ""
    """The file of trusted authorities; "": those that the system trusts."""


Identity: TypeAlias = Key | Certificates
"""The credentials of a connector."""


def default_secret_path() -> str:
    """Where a user's secret is unless DTHREADING_SECRET_FILE or an option says otherwise.

    Raises:
        RuntimeError: this user has no home.

    """
    base = os.environ.get("XDG_CONFIG_HOME", "")
    if not os.path.isabs(base):  # counts as not set, by the specification of that variable
        base = f"{home_folder()}/.config"
    return f"{base}/dthreading/secret"


def load_keys(path: str | os.PathLike[str]) -> Keys:
    """Reads the file. It may belong to another user and be readable by our group, as secrets mounted into containers
    are.

    Raises:
        FileNotFoundError: there is no such file.
        NotAuthenticated: everybody may read it, or it holds no secret of ours.

    """
    with open(path, "rb") as file:
        status = os.fstat(file.fileno())
        text = file.read(FILE_BYTES_MAX + 1)
    if IS_POSIX and stat.S_IMODE(status.st_mode) & stat.S_IRWXO:
        raise NotAuthenticated(f"the secret file {path} can be read by others: run chmod 600 on it")
    return read_keys(text, os.fspath(path))


def read_keys(text: bytes, path: str) -> Keys:
    """Parses the contents of a secret file.

    Raises:
        NotAuthenticated: no secret of ours.

    """
    if len(text) > FILE_BYTES_MAX:
        raise NotAuthenticated(f"the secret file {path} is larger than FILE_BYTES_MAX = {FILE_BYTES_MAX} bytes")
    try:
        lines = text_of(text, "replace").splitlines()
    except ValueError as error:
        raise NotAuthenticated(f"the secret file {path} {error}") from None
    numbered: list[tuple[int, str]] = []
    revoked: set[str] = set()
    for number, line in enumerate(lines, 1):
        content = line.partition("#")[0].strip()
        if content.lower().startswith("revoke"):
            revoked |= _revoked_ids(line, f"the secret file {path} (line {number})")
        elif content:
            numbered.append((number, content))
    first_number, first_line = numbered[0] if numbered else (0, "")
    if first_line and len(first_line) < 2 * SECRET_BYTES:
        # One secret that was broken into several lines, as some tools write hexadecimal.
        numbered = [(first_number, "".join(line for _, line in numbered))]
    keys = tuple(_key(line, f"the secret file {path} (line {number})") for number, line in numbered)
    if not keys:
        raise NotAuthenticated(f"the secret file {path} is empty: it should hold {SECRET_BYTES} bytes in hexadecimal")
    if len(keys) > SECRETS_MAX:
        raise NotAuthenticated(f"the secret file {path} holds {len(keys)} secrets: {SECRETS_MAX} are the most")
    return Keys(keys, frozenset(revoked))


def _revoked_ids(line: str, where: str) -> set[str]:
    """The id in a line "revoked ID", as it was given to `dthreading grant` or as it was copied from the grant."""
    with loading():
        from urllib.parse import unquote  # noqa: PLC0415 - only replicas have such lines

    match line.partition("#")[0].split():
        case verb, word if verb.lower() == "revoked" and word.isprintable() and "\ufffd" not in word:
            if is_secret(word) and not word.startswith("id="):
                raise NotAuthenticated(f"{where} has a key in place of an id: write the grant's word that begins id=")
            # An id may contain any character, so a word that can be read in several ways revokes each reading.
            if ids := {unquote(part.strip(PUNCTUATION).removeprefix("id=")) for part in word.split(",")} - {""}:
                return ids | {line.split()[1].removeprefix("id=")}
    raise NotAuthenticated(f'{where} is no revocation: write "revoked ID", one on each line, and "#" before a comment')


def _key(line: str, where: str) -> Key:
    text, _, last = line.rpartition(" ")
    granted = "=" in text
    try:
        secret = bytes.fromhex(last if granted else line)
    except ValueError:
        secret = b""
    if len(secret) < SECRET_BYTES:
        raise NotAuthenticated(
            f"{where} does not hold {SECRET_BYTES} bytes in hexadecimal: copy the file of another member there"
            " (`dthreading secret` makes the first)"
        )
    if not granted:
        return Key.of(secret)
    with loading():
        from dthreading.wire.auth.grants import Grant  # noqa: PLC0415 - imports datetime, which few programs need

    try:
        return Key(secret, Grant.parse(text).group, text)
    except ProtocolError as error:
        raise NotAuthenticated(f"{where}: {error}") from None


def make_keys(path: "Path") -> Keys:
    """Reads the file, and makes it first if there is none. Two processes that make it at once get the same secret.

    Raises:
        NotAuthenticated: as `load_keys`.
        OSError: the folder or the file can't be written.

    """
    with contextlib.suppress(FileNotFoundError):
        return load_keys(path)
    make_folders(path.parent)
    aside = path.with_name(f"{path.name}.{os.urandom(8).hex()}")
    descriptor = os.open(aside, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(os.urandom(SECRET_BYTES).hex().encode() + b"\n")
            file.flush()
            os.fsync(file.fileno())
            chown_to_folder_owner(file.fileno(), path.parent)
        with contextlib.suppress(FileExistsError):
            # Unlike a rename, a link fails if another process was first.
            path.hardlink_to(aside)
    finally:
        aside.unlink()
    return load_keys(path)
