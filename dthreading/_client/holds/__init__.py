# SPDX-License-Identifier: Apache-2.0
"""Records the locks, permits and items that this process holds, and reports their loss."""
