# SPDX-License-Identifier: Apache-2.0
"""Turns a live class into the program that a worker loads, and refuses what the group could not keep."""
