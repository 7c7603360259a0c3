# SPDX-License-Identifier: Apache-2.0
"""Options for the number of seeds that the simulations run, and for the first seed.

Use `pytest tests/faults/sim --sim-seeds 2000`; `--sim-first` starts at a seed other than 0. A test that takes
`sim_seed` (consensus alone), `group_seed` (whole groups) or `program_seed` (user programs) runs once per seed.
"""

from collections.abc import Iterator

import pytest

from dthreading._client.process.threads import rename, thread_token
from tests.scale import SCALE

CONSENSUS_SEEDS = 150
GROUP_SEEDS = 100
"""Each takes a few seconds, and continuous integration has 45 minutes in all. `make sim` runs many more."""
PROGRAM_SEEDS = 40
"""Fewer simulations of programs are run, since switching between their real threads is slow on a busy machine."""

QUICK_SEEDS = 10
"""The first seeds of each kind are not marked deep, so that the quick tests catch gross errors."""
QUICK_PROGRAM_SEEDS = 3


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("simulation")
    group.addoption("--sim-seeds", type=int, default=None, help="how many seeds each simulation runs")
    group.addoption("--sim-first", type=int, default=0, help="the first of these seeds")


def _seeds(config: pytest.Config, default: int) -> range:
    # The options exist only if tests/faults/sim is on the command line, so each needs a default here too.
    asked = config.getoption("--sim-seeds", None)
    count = default * SCALE if asked is None else int(asked)
    first = int(config.getoption("--sim-first", 0))
    return range(first, first + count)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    defaults = {"sim_seed": CONSENSUS_SEEDS, "group_seed": GROUP_SEEDS, "program_seed": PROGRAM_SEEDS}
    for fixture, default in defaults.items():
        if fixture in metafunc.fixturenames:
            seeds, quick = (
                _seeds(metafunc.config, default),
                QUICK_PROGRAM_SEEDS if fixture == "program_seed" else QUICK_SEEDS,
            )
            deep = [pytest.param(seed, marks=pytest.mark.deep) for seed in seeds[quick:]]
            metafunc.parametrize(fixture, [*seeds[:quick], *deep])


@pytest.fixture(autouse=True)
def _restore_thread_token() -> Iterator[None]:
    """Register the test's thread again, since a simulated thread may have taken its token, and has ended."""
    yield
    rename(thread_token())
