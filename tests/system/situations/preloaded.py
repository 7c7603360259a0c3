# SPDX-License-Identifier: Apache-2.0
"""The module that the fork server imports in the situation "fork_server". It makes an object for each use."""

import os

from tests.system.situations.rows import SUBJECTS

objects = {
    label: [SUBJECTS[label].make() for _ in SUBJECTS[label].row.uses]
    for label in os.environ.get("PRELOADED", "").split()
}
