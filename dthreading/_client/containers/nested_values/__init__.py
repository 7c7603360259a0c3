# SPDX-License-Identifier: Apache-2.0
"""The dicts, lists and sets that a program reads from a container, and how their changes are written back."""
