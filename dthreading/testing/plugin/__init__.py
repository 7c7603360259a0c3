# SPDX-License-Identifier: Apache-2.0
"""The pytest plugin, which `pytest_dthreading` loads when an option asks for it."""

from dthreading.testing.plugin.hooks import begin, configure

__all__ = ["begin", "configure"]
