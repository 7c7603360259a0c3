# SPDX-License-Identifier: Apache-2.0
"""Member lists for `--cluster`."""

THREE = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"


FAR = "198.51.100.1:7450,198.51.100.2:7450,198.51.100.3:7450"
"""Addresses that are reserved for documentation, so no machine has them."""
