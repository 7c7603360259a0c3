# SPDX-License-Identifier: Apache-2.0
"""A reader for the page that a test module names as `PAGE`."""

from collections.abc import Iterator

import pytest

from tests.system.guides.reader import Reader
from tests.system.programs import temporary_home


@pytest.fixture
def reader(request: pytest.FixtureRequest) -> Iterator[Reader]:
    with temporary_home() as home, Reader(request.module.PAGE, home) as reader:
        yield reader
