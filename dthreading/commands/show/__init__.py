# SPDX-License-Identifier: Apache-2.0
"""The subcommands that show a group's state."""
