# SPDX-License-Identifier: Apache-2.0
"""`active_count`, which tells a program that waits for a count of 1 why that never comes."""

import threading
from threading import active_count as _count_threads

from dthreading._system.modules.installation import explained_imports

__all__ = ["active_count"]

_OUR_PREFIX = "dthreading-"
"""How the names of our threads begin."""

_has_warned = False


def active_count() -> int:
    """Return the number of threads that are alive, as `threading.active_count` does.

    That includes the threads of dthreading. If only they make the number larger than 1, a warning is logged once.
    """
    count = _count_threads()
    if count > 1 and not _has_warned:
        _warn_if_others_are_ours()
    return count


def _warn_if_others_are_ours() -> None:
    global _has_warned  # noqa: PLW0603 - one warning for the process
    caller = threading.get_ident()
    names = set()
    for thread in threading.enumerate():
        if thread.ident == caller:
            continue
        if not thread.name.startswith(_OUR_PREFIX):
            return
        names.add(thread.name)
    if not names:
        return
    _has_warned = True
    with explained_imports:
        from dthreading._client.process.logger import logger  # noqa: PLC0415 - too slow for `import dthreading`

    logger.warning(
        "active_count() includes the threads of dthreading (%s), so a loop that waits for it to be 1 does not end:"
        " join your own threads instead",
        ", ".join(sorted(names)),
    )
