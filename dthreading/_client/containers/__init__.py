# SPDX-License-Identifier: Apache-2.0
"""Shared data: Dict, List, Set, Value, Array and Namespace, and the values that are read from them."""

import sys

from dthreading._system import added_methods

# Pickles name this module by its released path. cloudpickle and dill use that only if it is already imported.
sys.modules[f"{__name__}.added_methods"] = added_methods
