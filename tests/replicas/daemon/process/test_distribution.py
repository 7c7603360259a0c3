# SPDX-License-Identifier: Apache-2.0
"""The installed version, and detecting another distribution's package `replicas`."""

from importlib import metadata

import pytest

import replicas
from replicas.daemon.process.distribution import foreign_package, version


def install(monkeypatch: pytest.MonkeyPatch, installed: str | None, package: str | None) -> None:
    """Sets the versions of the distribution and of the package; None: it has none."""

    def lookup(name: str) -> str:
        if installed is None or name != "dthreading":
            raise metadata.PackageNotFoundError(name)
        return installed

    monkeypatch.setattr(metadata, "version", lookup)
    if package is None:
        monkeypatch.delattr(replicas, "__version__")
    else:
        monkeypatch.setattr(replicas, "__version__", package)


@pytest.mark.parametrize(("installed", "expected"), [("1.2", "1.2"), (None, "unknown")], ids=["installed", "source"])
def test_own_package_is_accepted(installed: str | None, expected: str, monkeypatch: pytest.MonkeyPatch) -> None:
    install(monkeypatch, installed, "1.2")
    assert (version(), foreign_package()) == (expected, None)


@pytest.mark.parametrize(("installed", "package"), [("1.2", "9.0"), ("1.2", None), (None, None)])
def test_foreign_package_is_reported_with_its_path(
    installed: str | None, package: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    install(monkeypatch, installed, package)
    assert f"found at {replicas.__file__} is version {package}" in foreign_package()
