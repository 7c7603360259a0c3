# SPDX-License-Identifier: Apache-2.0
"""Private objects while only one process can reach them, and how a fork shares them."""
