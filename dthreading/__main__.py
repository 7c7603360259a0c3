# SPDX-License-Identifier: Apache-2.0
"""`python -m dthreading`: the `dthreading` command where its script is not on PATH."""

import sys

from dthreading.commands.cli import main

if __name__ == "__main__":
    sys.exit(main())
