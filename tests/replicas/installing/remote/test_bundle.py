# SPDX-License-Identifier: Apache-2.0
"""The bundle for a host whose platform differs from the user's machine. pip uses a test directory as its index."""

import io
import zipfile
from importlib import metadata
from pathlib import Path

import pytest

from replicas.daemon.settings.address import BadOptions
from replicas.installing.remote.bundle import Bundle, archive

OTHER = Bundle((), ("msgpack",), "3.13", "cp313", "linux riscv64", "2.31")


def offer(folder: Path, version: str, tag: str) -> None:
    with zipfile.ZipFile(folder / f"msgpack-{version}-{tag}.whl", "w") as wheel:
        about = f"msgpack-{version}.dist-info"
        wheel.writestr("msgpack/__init__.py", f"{version} {tag}")
        wheel.writestr(f"{about}/METADATA", f"Metadata-Version: 2.1\nName: msgpack\nVersion: {version}\n")
        wheel.writestr(f"{about}/WHEEL", f"Wheel-Version: 1.0\nRoot-Is-Purelib: false\nTag: {tag}\n")
        wheel.writestr(f"{about}/RECORD", "")


def test_bundle_has_same_dependency_version_for_host_platform(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))
    ours, fits = metadata.version("msgpack"), "cp313-cp313-manylinux_2_28_riscv64"
    offer(tmp_path, "99", fits)
    offer(tmp_path, ours, "cp313-cp313-manylinux_2_34_riscv64")
    offer(tmp_path, ours, "cp312-cp312-manylinux_2_28_riscv64")
    with pytest.raises(BadOptions, match=r"cannot fetch msgpack for Python 3\.13 on linux riscv64"):
        archive(OTHER)
    offer(tmp_path, ours, fits)
    with zipfile.ZipFile(io.BytesIO(archive(OTHER))) as zipped:
        assert zipped.read("msgpack/__init__.py").decode() == f"{ours} {fits}"
        assert "replicas/cli.py" in zipped.namelist()


def test_missing_module_raises_bad_options() -> None:
    with pytest.raises(BadOptions, match="`modules` names 'not_here'"):
        _ = OTHER._replace(modules=("not_here",)).name
