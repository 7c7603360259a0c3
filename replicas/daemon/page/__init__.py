# SPDX-License-Identifier: Apache-2.0
"""The group at a glance: for a browser, `dthreading top` and `dthreading why --trace`. Unasked, nothing here runs."""
