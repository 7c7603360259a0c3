# SPDX-License-Identifier: Apache-2.0
"""Modules that stay here only because stored pickles contain their names.

`managed_locks` has the lock of a Value or an Array, and `queue_mending` passes on the class `FailedItem`.
"""
