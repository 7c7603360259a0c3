# SPDX-License-Identifier: Apache-2.0
"""CPython's own test suites, run against dthreading."""
