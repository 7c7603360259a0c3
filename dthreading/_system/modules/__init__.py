# SPDX-License-Identifier: Apache-2.0
"""Python modules: their names in every process, their projects, and importing them late."""
