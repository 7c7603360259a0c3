# SPDX-License-Identifier: Apache-2.0
"""The operating system, as both sides use it: processes, sockets and files.

`platforms` and `start_directory` lie one level up, so that `import dthreading` need not load this package.
"""
