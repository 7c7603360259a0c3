# SPDX-License-Identifier: Apache-2.0
"""Each feature beside what it replaces. `beside.py` measures the rows, which the other modules define by topic."""
