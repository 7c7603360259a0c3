# SPDX-License-Identifier: Apache-2.0
"""The class of this process's clients. It is chosen once, so that only the programs of a test pay for its nemesis."""

import os
from typing import TYPE_CHECKING

from dthreading._client.settings.environment_check import TEST_BOARD_VARIABLE

if TYPE_CHECKING or TEST_BOARD_VARIABLE not in os.environ:
    from dthreading._client.calls.client import Client as ProcessClient
else:
    from dthreading._client.calls.raced_client import RacedClient as ProcessClient

__all__ = ["ProcessClient"]
