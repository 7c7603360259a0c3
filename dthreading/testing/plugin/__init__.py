# SPDX-License-Identifier: Apache-2.0
"""The pytest plugin, which `pytest_dthreading` loads when an option asks for it.

- `hooks` sets the plugin up in each process. Start reading there.
- `starter` runs in the process that the user has started, and owns the group.
- `fixtures` has the hooks around each test, and the fixtures.
- `isolation` gives each test its own namespace, and `leftovers` finds what a test still holds at its end.
- `group_server` serves the group to the other processes of the run, and `remote` is its client.
- `lockstep` keeps workers in step that all run the same tests.
- `wait_timeouts` interrupts a wait that would never end.
- `reports` adds timelines and caveats to pytest's output.
"""

from dthreading.testing.plugin.hooks import begin, configure

__all__ = ["begin", "configure"]
