# SPDX-License-Identifier: Apache-2.0
"""The commands that inspect, restore and salvage data while no replica runs."""
