# SPDX-License-Identifier: Apache-2.0
"""What the benchmarks share: groups, client processes, measurements and reports."""
