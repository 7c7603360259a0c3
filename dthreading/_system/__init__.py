# SPDX-License-Identifier: Apache-2.0
"""The operating system and the interpreter, as both clients and replicas use them."""
