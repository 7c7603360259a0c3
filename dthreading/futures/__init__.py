# SPDX-License-Identifier: Apache-2.0
"""An executor of `concurrent.futures` whose workers may be on any machine.

A *submitter* sends calls in batches. A *worker* is a thread that holds one batch, and a child process, its *runner*,
that makes the calls. Workers only report what has happened; the submitter alone decides what runs again.
"""

from dthreading._system.modules.installation import explained_imports as _explained_imports

with _explained_imports:
    from dthreading.futures._errors import TimeLimitExceeded, WorkerDied
    from dthreading.futures._executor import Executor

__all__ = ["Executor", "TimeLimitExceeded", "WorkerDied"]
