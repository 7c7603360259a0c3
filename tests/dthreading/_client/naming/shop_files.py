# SPDX-License-Identifier: Apache-2.0
"""Executes real files as modules."""

import types

IMPORTS = """\
from dthreading import Barrier, BoundedSemaphore, Condition, Dict, Event, List, Lock, ReadWriteLock, RLock, Semaphore
from dthreading import Value, asyncio
from dthreading.objects.ready import Counter
from dthreading.queue import Queue, SimpleQueue
"""


def execute(folder, source, name="shop", into=None):
    """Writes `source` to shop.py in that folder, and executes it as a new module, or as a reload of `into`."""
    folder.mkdir(parents=True, exist_ok=True)
    file = folder / "shop.py"
    file.write_text(IMPORTS + source)
    module = into or types.ModuleType(name)
    module.__file__ = str(file)
    exec(compile(IMPORTS + source, file, "exec"), vars(module))
    return module


def is_private(obj):
    """Whether it has a private name, or none as a private object for asyncio."""
    return "~" in getattr(obj, "name", "~")
