# SPDX-License-Identifier: Apache-2.0
"""Helpers to inspect what `dthreading-server install` creates under a temporary root directory."""

import configparser
import os
import shutil
from pathlib import Path

import pytest

from replicas.installing.systemd_service import UNIT

can_install = pytest.mark.skipif(
    os.geteuid() != 0 or shutil.which("systemd-sysusers") is None, reason="it takes root, and systemd's programs"
)


def service_of(unit: str) -> configparser.SectionProxy:
    parser = configparser.ConfigParser(interpolation=None)
    parser.optionxform = str  # type: ignore[assignment,method-assign]
    parser.read_string(unit)
    return parser["Service"]


def service_in(root: Path) -> configparser.SectionProxy:
    return service_of(Path(f"{root}{UNIT}").read_text())
