# SPDX-License-Identifier: Apache-2.0
"""Secret files: their format, permissions and creation."""

import os
import stat
from pathlib import Path

import pytest

from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.keys import (
    FILE_BYTES_MAX,
    SECRETS_MAX,
    Keys,
    default_secret_path,
    keep_former_if_joined,
    load_keys,
    make_keys,
    read_keys,
)
from tests.dthreading.wire.auth.admission import is_admitted

SECRET, OTHER = bytes(range(32)), bytes(range(32, 64))


def test_make_keys_is_idempotent_and_uses_mode_600(tmp_path: Path) -> None:
    path = tmp_path / "folder" / "secret"
    keys = make_keys(path)
    assert make_keys(path) == keys == load_keys(path)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert [entry.name for entry in path.parent.iterdir()] == ["secret"]
    assert path.read_text() == f"{keys.first.secret.hex()}\n", "a second secret can be appended as a new line"


@pytest.mark.parametrize("mode", [0o644, 0o604, 0o602, 0o777])
def test_world_readable_secret_is_refused(mode: int, tmp_path: Path) -> None:
    path = tmp_path / "secret"
    make_keys(path)
    path.chmod(mode)
    with pytest.raises(NotAuthenticated, match=r"chmod 600.*on the host.*defaultMode: 0440.*copy"):
        load_keys(path)


@pytest.mark.parametrize("mode", [0o600, 0o400, 0o440, 0o640])
def test_group_readable_secret_is_accepted(mode: int, tmp_path: Path) -> None:
    """Containers get their secrets as files of another owner that only the group may read."""
    path = tmp_path / "secret"
    made = make_keys(path)
    path.chmod(mode)
    if os.geteuid() == 0:
        os.chown(path, 12345, 12345)
    assert load_keys(path) == made


TEXTS = {
    "one": (f"{SECRET.hex()}\n", (SECRET,)),
    "no line's end": (SECRET.hex(), (SECRET,)),
    "two while it is changed": (f"{SECRET.hex()}\n{OTHER.hex()}\n", (SECRET, OTHER)),
    "as Windows writes it": (f"\ufeff{SECRET.hex().upper()}\r\n{OTHER.hex()}\r\n", (SECRET, OTHER)),
    "a remark": (f"# the group of the third floor\n\n{SECRET.hex()}\n", (SECRET,)),
    "comments behind the lines": (f"{SECRET.hex()}  # old\n{OTHER.hex()}#new\n", (SECRET, OTHER)),
    "a longer one": (f"{(SECRET + OTHER).hex()}\n", (SECRET + OTHER,)),
    "broken into lines of 60 digits": (f"{SECRET.hex()[:60]}\n{SECRET.hex()[60:]}\n", (SECRET,)),
}


@pytest.mark.parametrize("what", TEXTS)
def test_read_keys_parses_valid_files(what: str) -> None:
    text, secrets = TEXTS[what]
    assert read_keys(text.encode(), "x") == Keys.of(*secrets)


WRONG = {
    "nothing": ("", "empty"),
    "remarks alone": ("# nothing\n", "empty"),
    "a word": ("short\n", r"\(line 1\) does not hold"),
    "half of the second, while it is copied": (f"{SECRET.hex()}\n{OTHER.hex()[:50]}", r"\(line 2\) does not hold"),
    "no text at all": ("\0" * 100, "hexadecimal"),
    "too many": (f"{SECRET.hex()}\n" * (SECRETS_MAX + 1), "are the most"),
}


@pytest.mark.parametrize("what", WRONG)
def test_invalid_secret_error_names_the_line(what: str) -> None:
    text, said = WRONG[what]
    with pytest.raises(NotAuthenticated, match=said):
        read_keys(text.encode(), "x")


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_utf_16_secret_error_names_the_encoding(encoding: str) -> None:
    """`dthreading secret > file` in PowerShell 5 makes one."""
    with pytest.raises(NotAuthenticated, match=r"the secret file x is not saved in UTF-8 \(line 1\)"):
        read_keys(f"\ufeff{SECRET.hex()}\n".encode(encoding), "x")


@pytest.mark.parametrize("line", [OTHER.hex(), "revoked shop"])
def test_line_that_was_appended_in_utf_16_is_refused(line: str) -> None:
    """`>>` in PowerShell 5 writes no byte-order mark into an existing file."""
    with pytest.raises(NotAuthenticated, match=r"the secret file x \(line 2\) does not hold"):
        read_keys(f"{SECRET.hex()}\n".encode() + f"{line}\r\n".encode("utf-16-le"), "x")


def test_comment_may_use_any_encoding() -> None:
    text = f"# clé\n{SECRET.hex()}\nrevoked shop  # volée\n"
    assert read_keys(text.encode("latin-1"), "x") == Keys.of(SECRET)._replace(revoked={"shop"})


def test_comment_in_another_encoding_needs_no_space_before_it() -> None:
    text = f"# clé\n{SECRET.hex()}#clé\nrevoked shop#clé\n"
    keys = read_keys("\ufeff".encode() + text.encode("latin-1"), "x")
    assert keys.all == Keys.of(SECRET).all
    assert "shop" in keys.revoked


def test_group_name_does_not_reveal_secret() -> None:
    keys = Keys.of(SECRET, OTHER)
    assert len({key.group for key in keys.all}) == 2
    assert all(key.group not in key.secret.hex() for key in keys.all)


@pytest.mark.parametrize(
    ("line", "grant"),
    [
        ("revoked shop  # leaked on Monday", "shop"),
        ("revoked shop# leaked", "shop"),
        ("\tRevoked\u00a0shop \r", "shop"),
        ("revoked id=shop", "shop"),
        ('revoked "shop",', "shop"),
        ("revoked \u201cshop\u201d", "shop"),
        ("revoked caf%C3%A9%201", "caf\u00e9 1"),
        ("revoked shop#2", "shop#2"),
        ("revoked till,shop", "shop"),
        ("revoked till,shop", "till,shop"),
        ("revoked 5%25", "5%25"),
        (f"revoked id={OTHER.hex()}", OTHER.hex()),
    ],
)
def test_revocation_is_read_as_people_write_it(line: str, grant: str) -> None:
    assert grant in read_keys(f"{SECRET.hex()}\n{line}\n".encode(), "x").revoked


@pytest.mark.parametrize(
    "line",
    [
        b"revoked",
        b"revoked # shop",
        b"revoked id=",
        b"revoked shop till",
        b"revoke shop",
        b"revoked caf\xe9",
        "revoked shop\u200b".encode(),
        f"revoked {OTHER.hex()}".encode(),
        f"group=g id=a {OTHER.hex()}group=g id=b {OTHER.hex()}".encode(),
    ],
)
def test_line_that_would_do_nothing_is_refused_without_showing_keys(line: bytes) -> None:
    with pytest.raises(NotAuthenticated, match=r"\(line 2\)") as refused:
        read_keys(f"{SECRET.hex()}\n".encode() + line, "x")
    assert OTHER.hex()[:20] not in str(refused.value)


def test_long_file_is_read_whole_or_refused(tmp_path: Path) -> None:
    path = tmp_path / "secret"
    path.touch(0o600)
    path.write_text(SECRET.hex() + "".join(f"\nrevoked {number:08x}" for number in range(10_000)))
    assert len(load_keys(path).revoked) == 10_000
    path.write_text(f"{SECRET.hex()}\n{'#' * FILE_BYTES_MAX}\nrevoked shop\n")
    with pytest.raises(NotAuthenticated, match="is larger than"):
        load_keys(path)


def test_file_may_hold_exactly_the_most_secrets() -> None:
    secrets = [bytes([number]) * 32 for number in range(SECRETS_MAX)]
    assert read_keys("\n".join(secret.hex() for secret in secrets).encode(), "x") == Keys.of(*secrets)


def test_file_may_have_exactly_the_largest_size() -> None:
    assert read_keys(SECRET.hex().encode().ljust(FILE_BYTES_MAX, b"#"), "x") == Keys.of(SECRET)


def test_mode_is_not_checked_on_windows_where_every_file_seems_readable_by_all(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "secret"
    made = make_keys(path)
    path.chmod(0o666)
    monkeypatch.setattr("dthreading.wire.auth.keys.IS_POSIX", False)
    assert load_keys(path) == made


@pytest.mark.parametrize(
    ("variable", "folder"),
    [(None, "/home/ada/.config"), ("", "/home/ada/.config"), ("relative", "/home/ada/.config"), ("/xdg", "/xdg")],
)
def test_default_path_follows_only_an_absolute_xdg_config_home(
    monkeypatch: pytest.MonkeyPatch, variable: str | None, folder: str
) -> None:
    monkeypatch.setenv("HOME", "/home/ada")
    if variable is not None:
        monkeypatch.setenv("XDG_CONFIG_HOME", variable)
    assert default_secret_path() == f"{folder}/dthreading/secret"


def test_new_secret_is_durable_before_it_gets_its_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a power cut could leave an empty file, which every start would refuse."""
    path = tmp_path / "secret"
    syncs: list[tuple[int, bool]] = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: syncs.append((os.fstat(descriptor).st_size, path.exists())))
    make_keys(path)
    assert (path.stat().st_size, False) in syncs


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
def test_secret_that_root_makes_belongs_to_owner_of_folder(tmp_path: Path) -> None:
    os.chown(tmp_path, 12345, 12345)
    make_keys(tmp_path / "secret")
    assert (tmp_path / "secret").stat().st_uid == 12345


THIRD, FOURTH = b"3" * 32, b"4" * 32

REWRITTEN = {
    "first load": ((), (SECRET,), (SECRET,)),
    "replaced": ((SECRET,), (OTHER,), (OTHER,)),
    "replaced by a longer one": ((SECRET,), (OTHER + THIRD,), (OTHER + THIRD,)),
    "lengthened by less than a secret": ((SECRET,), (SECRET + OTHER[1:],), (SECRET + OTHER[1:],)),
    "another is appended": ((SECRET,), (SECRET + OTHER,), (SECRET, SECRET + OTHER)),
    "another is prepended": ((SECRET,), (OTHER + SECRET,), (SECRET, OTHER + SECRET)),
    "both former ones are joined": ((SECRET, OTHER), (OTHER + SECRET,), (SECRET, OTHER, OTHER + SECRET)),
    "the second is dropped": ((SECRET, THIRD), (SECRET + OTHER,), (SECRET, SECRET + OTHER)),
    "the second has its own line too": ((SECRET, OTHER), (SECRET + OTHER, OTHER), (SECRET, SECRET + OTHER, OTHER)),
    "the first has its own line too": ((SECRET, OTHER), (SECRET + OTHER, SECRET), (SECRET + OTHER, SECRET)),
    "only the second is joined": ((SECRET, OTHER), (OTHER + THIRD,), (OTHER + THIRD,)),
    "room for one": ((SECRET, OTHER), (SECRET + OTHER, THIRD, FOURTH), (SECRET, SECRET + OTHER, THIRD, FOURTH)),
}
"""The secrets that a file had, those that it has now, and those that are accepted afterwards."""


@pytest.mark.parametrize("what", REWRITTEN)
def test_former_secret_is_kept_only_if_it_is_joined_to_another(what: str) -> None:
    former, written, accepted = (Keys.of(*secrets) for secrets in REWRITTEN[what])
    revoked = frozenset({"shop"})
    assert keep_former_if_joined(written._replace(revoked=revoked), former) == accepted._replace(revoked=revoked)


@pytest.mark.parametrize(("second", "is_fallback"), [(SECRET + OTHER, True), (OTHER, False), (OTHER + THIRD, False)])
def test_connector_falls_back_only_to_a_line_that_contains_its_secret(second: bytes, is_fallback: bool) -> None:
    key = Keys.of(SECRET, second).for_dialing
    assert is_admitted(key, SECRET)
    assert is_admitted(key, second) is is_fallback
