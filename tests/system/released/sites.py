# SPDX-License-Identifier: Apache-2.0
"""A folder like `site-packages`, in which one release is installed over another while processes run."""

import re
import shutil
from pathlib import Path

from tests.system.released import revisions

PACKAGES = ("dthreading", "replicas")


class Site:
    """The installed packages, at first those of `tree`."""

    def __init__(self, folder: Path, tree: Path) -> None:
        self.folder = folder
        self.environment = revisions.environment(folder)
        self.install(tree)

    def install(self, tree: Path) -> None:
        for package in PACKAGES:
            shutil.rmtree(self.folder / package, ignore_errors=True)
            shutil.copytree(tree / package, self.folder / package)

    def edit(self, file: str, old: str, new: str) -> None:
        """Replaces text that must be in the file."""
        path = self.folder / file
        source = path.read_text(encoding="utf-8")
        assert old in source
        path.write_text(source.replace(old, new), encoding="utf-8")
        # Python would go on using the cached bytecode after an edit in the same second that keeps the file's size.
        for cached in path.parent.glob(f"__pycache__/{path.stem}.*.pyc"):
            cached.unlink()

    def raise_version(self) -> None:
        for file in ("dthreading/_system/__init__.py", "replicas/__init__.py"):
            path = self.folder / file
            source = path.read_text(encoding="utf-8")
            path.write_text(re.sub(r'= "\d+\.\d+\.\d+"', '= "999.0.0"', source), encoding="utf-8")

    def install_incompatible(self) -> None:
        """Installs a release none of whose modules can be imported by a process that was started before it."""
        self.raise_version()
        for package in PACKAGES:
            for path in (self.folder / package).rglob("*.py"):
                source = path.read_text(encoding="utf-8")
                if path != self.folder / "dthreading/_system/__init__.py":
                    path.write_text(f"{source}\nfrom dthreading._system import NOVELTY\n", encoding="utf-8")
        self.edit("dthreading/_system/__init__.py", "VERSION =", "NOVELTY = None\nVERSION =")
