# SPDX-License-Identifier: Apache-2.0
"""The program that migrating.md ports from `threading` prints what the page shows."""

from tests.system.guides.reader import Reader
from tests.system.programs import temporary_home


def test_port_from_threading_prints_the_documented_output() -> None:
    with temporary_home() as home, Reader("migrating.md", home, section="threading and queue") as reader:
        reader.follow()
        assert not reader.errors()
