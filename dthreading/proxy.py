# SPDX-License-Identifier: Apache-2.0
"""An alias of `primitives.proxy`, under the name that pickles use, so that they work across versions since 0.1.0."""

import sys

from dthreading.primitives import loader, proxy  # noqa: F401 - a process may unpickle a lock before it makes one

sys.modules[__name__] = proxy
