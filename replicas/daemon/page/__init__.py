# SPDX-License-Identifier: Apache-2.0
"""The live overview of a group: for a browser, `dthreading top` and `dthreading why --trace`. It runs only on
demand.
"""
