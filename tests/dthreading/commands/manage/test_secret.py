# SPDX-License-Identifier: Apache-2.0
"""`dthreading secret`."""

from pathlib import Path


def test_secret_is_made_once_and_its_absolute_path_printed(command, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert command("secret", "new") == (0, f"{tmp_path / 'new'}\n", "")
    secret = Path("new").read_bytes()
    assert command("secret", "new").code == 0
    assert Path("new").read_bytes() == secret


def test_default_file_is_private_and_in_home_folder(command, host):
    path = Path(command("secret").out.strip())
    assert path.is_relative_to(host.home)
    assert path.stat().st_mode & 0o777 == 0o600


def test_unwritable_place_is_refused(command, tmp_path):
    (tmp_path / "file").touch()
    result = command("secret", tmp_path / "file" / "secret")
    assert (result.code, result.out) == (2, "")
    assert "Not a directory" in result.err


def test_existing_file_that_others_can_read_is_refused_and_kept(command, tmp_path):
    path = tmp_path / "notes"
    path.write_text("my notes")
    path.chmod(0o644)
    assert command("secret", path).code == 2
    assert path.read_text() == "my notes"
