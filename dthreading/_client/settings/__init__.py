# SPDX-License-Identifier: Apache-2.0
"""The client's settings, and the project and test run that a process belongs to."""
