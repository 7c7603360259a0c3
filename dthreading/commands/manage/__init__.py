# SPDX-License-Identifier: Apache-2.0
"""The subcommands that change a group or its objects."""
