# SPDX-License-Identifier: Apache-2.0
"""Benchmarks of how long a call, a start or a failover takes."""
