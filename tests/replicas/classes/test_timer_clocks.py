# SPDX-License-Identifier: Apache-2.0
"""The clock of an `@at` method that names none."""

from pathlib import Path

import pytest

from dthreading.objects import at
from dthreading.objects.bundling.bundler import pack
from replicas.classes.class_loader import TimerClocks
from tests.replicas.classes.harness import module_of

TEXT = """
import time
from datetime import datetime
from time import monotonic, monotonic as ticks, time as seconds
from dthreading.objects import at
from dthreading.objects.ready import RateLimiter

class Box:
    def start(self): self.ends = {elsewhere}
    @at(lambda self: self.ends)
    def ring(self): self.rang = {own}
"""


@pytest.mark.parametrize(
    ("own", "elsewhere", "is_steady"),
    [
        ("0", "0", False),
        ("0", "time.time()", False),
        ("0", "time.monotonic()", True),
        ("0", "time.monotonic_ns()", True),
        ("0", "ticks()", True),
        ("0", "time.perf_counter()", True),
        ("0", "time.monotonic(), self.time, self.now()", True),
        ("0", "time.monotonic(), RateLimiter(1)", True),
        ("0", "time.monotonic(), time.time()", False),
        ("0", "time.monotonic(), seconds()", False),
        ("0", "time.monotonic(), datetime.now()", False),
        ("time.monotonic()", "time.time()", True),
        ("monotonic()", "time.time()", True),
        ("time.time()", "time.monotonic()", False),
    ],
)
def test_number_is_on_the_only_clock_that_is_read(own: str, elsewhere: str, is_steady: bool, tmp_path: Path) -> None:
    program = pack(module_of(TEXT.format(own=own, elsewhere=elsewhere), tmp_path).Box).program
    assert TimerClocks(program.parts).is_steady("ring") == is_steady


def test_unknown_clock_is_refused() -> None:
    with pytest.raises(ValueError, match='must be "time" or "monotonic", not \'wall\''):
        at(lambda _: None, clock="wall")
