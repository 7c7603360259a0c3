# SPDX-License-Identifier: Apache-2.0
"""The operating system and the interpreter, as both clients and replicas use them."""

VERSION = "0.16.0"
"""`dthreading.__version__`, for the modules that may not import the top of the package.

Keep the spelling of that line: `modules.installation.is_replaced` searches this file for it.
"""
