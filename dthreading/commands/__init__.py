# SPDX-License-Identifier: Apache-2.0
"""The `dthreading` command, one file for each subcommand."""
