# SPDX-License-Identifier: Apache-2.0
"""The wording of times and objects."""

import time

from dthreading.commands.output import described, moment_of
from tests.dthreading.commands.harness import entry


def test_described_names_project_rather_than_namespace():
    assert described(entry("orders", project="~/shop")) == "Lock 'orders' of ~/shop"
    assert described(entry("orders", namespace="")) == "Lock 'orders'"


def test_moment_names_its_zone() -> None:
    assert moment_of(1e9).endswith(f":40 {time.localtime(1e9).tm_zone}")
