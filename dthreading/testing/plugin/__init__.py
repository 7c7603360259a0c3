# SPDX-License-Identifier: Apache-2.0
"""The pytest plugin, which `pytest_dthreading` loads when an option asks for it. `hooks` starts the group, and `remote`
gives it to all workers, of whom `parties` knows how far they are. `tests` runs around each test: `isolation` gives that
a place of its own, with what `imports` have left, `waiting` ends its waits in vain, and `reports` tells of it.
"""

from dthreading.testing.plugin.hooks import begin, configure

__all__ = ["begin", "configure"]
