# SPDX-License-Identifier: Apache-2.0
"""What this process holds: locks, permits and tasks, the changes that they fence, and their loss."""
