# SPDX-License-Identifier: Apache-2.0
"""How a thread or coroutine makes a call and waits for its result, through the client of its group."""
