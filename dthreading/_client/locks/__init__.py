# SPDX-License-Identifier: Apache-2.0
"""Lock, RLock, ReadWriteLock and Condition, and the code for acquiring that semaphores reuse."""
