# SPDX-License-Identifier: Apache-2.0
"""Compatibility: the ConCoord distribution, and CPython's and other packages' test suites run against dthreading."""
