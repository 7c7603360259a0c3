# SPDX-License-Identifier: Apache-2.0
"""The fixtures of the daemon's tests that those of recovery need too."""

from tests.replicas.daemon.conftest import logged, loop, start_daemon  # noqa: F401 - fixtures
