# SPDX-License-Identifier: Apache-2.0
"""The public classes for threads: handles, which check the arguments and pass each call to their implementation."""
