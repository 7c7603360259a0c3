# SPDX-License-Identifier: Apache-2.0
"""The parts that all public objects share: handles, proxies, arguments, pickling, and sharing a private object."""
