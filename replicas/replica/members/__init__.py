# SPDX-License-Identifier: Apache-2.0
"""The group's members: joining, leaving, and upgrading to a new machine version."""
