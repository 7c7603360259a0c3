# SPDX-License-Identifier: Apache-2.0
"""Event and Barrier."""
