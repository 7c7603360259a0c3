# SPDX-License-Identifier: Apache-2.0
"""The type with which each subcommand registers its parser."""

import argparse

__all__ = ["Subcommands"]

type Subcommands = argparse._SubParsersAction[argparse.ArgumentParser]  # noqa: SLF001 - see below
"""What `add_subparsers` returns. argparse has no public name for it."""
