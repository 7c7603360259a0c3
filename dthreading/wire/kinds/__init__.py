# SPDX-License-Identifier: Apache-2.0
"""The formats and rules of particular kinds of objects: batches, large items and containers."""
