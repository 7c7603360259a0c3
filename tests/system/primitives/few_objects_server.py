# SPDX-License-Identifier: Apache-2.0
"""A replica that allows three objects in a namespace. The server has no option for that quota."""

import sys
from unittest import mock

from replicas import cli
from replicas.replica.clients.quota_limits import QuotaLimits

if __name__ == "__main__":
    with mock.patch.object(QuotaLimits, "of", return_value=QuotaLimits(objects_per_namespace_max=3)):
        sys.exit(cli.main())
