# SPDX-License-Identifier: Apache-2.0
"""Generates a proxy for each ready-made object when the wheel is built, so that the two always match."""

import importlib
import shutil
import sys
import tempfile
from pathlib import Path

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class Proxies(BuildHookInterface):
    def initialize(self, _version: str, build_data: dict[str, dict[str, str]]) -> None:
        source = Path(self.root, "src")
        sys.path.insert(0, str(source))
        generator = importlib.import_module("concoord.proxygenerator")
        self._folder = tempfile.mkdtemp()
        for file in source.glob("concoord/object/[a-z]*.py"):
            module = importlib.import_module(f"concoord.object.{file.stem}")
            for cls in (
                value for name, value in vars(module).items() if name.lower() == file.stem and name != file.stem
            ):
                proxy = Path(self._folder, file.name)
                proxy.write_text(generator.proxy_of(cls), encoding="utf-8")
                build_data["force_include"][str(proxy)] = f"concoord/proxy/{file.name}"

    def finalize(self, *_: object) -> None:
        shutil.rmtree(self._folder)
