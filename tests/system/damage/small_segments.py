# SPDX-License-Identifier: Apache-2.0
"""`dthreading-server` with small segments, so that a hundred writes fill several, and a copy of them costs little."""

import sys
from functools import partial
from unittest import mock

from replicas import cli
from replicas.storage import Storage

SEGMENT_BYTES = 24 * 1024

if __name__ == "__main__":
    with mock.patch.object(Storage, "open", partial(Storage.open, segment_bytes=SEGMENT_BYTES)):
        sys.exit(cli.main())
