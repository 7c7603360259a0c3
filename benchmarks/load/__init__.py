# SPDX-License-Identifier: Apache-2.0
"""Benchmarks of throughput and of behaviour under load."""
