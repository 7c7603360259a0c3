# SPDX-License-Identifier: Apache-2.0
"""Runs the `dthreading` command as `python -m dthreading.commands`, for installations that lack the script."""

import sys

from dthreading.commands.cli import main

sys.exit(main())
