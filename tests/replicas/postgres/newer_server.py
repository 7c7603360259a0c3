# SPDX-License-Identifier: Apache-2.0
"""`dthreading-server` as a later release would be: it knows one more machine version."""

import sys
from unittest import mock

from dthreading.wire import versions

if __name__ == "__main__":
    with mock.patch.object(versions, "MACHINE_VERSION", versions.MACHINE_VERSION + 1):
        from replicas import cli

        sys.exit(cli.main())
