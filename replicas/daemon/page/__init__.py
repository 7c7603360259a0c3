# SPDX-License-Identifier: Apache-2.0
"""The live overview of a group, made on demand: for a browser, `dthreading top` and `dthreading why --trace`."""
