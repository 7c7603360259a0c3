# SPDX-License-Identifier: Apache-2.0
"""An executor of `concurrent.futures` whose workers may be on any machine.

A *submitter* is the thread behind an `Executor`. It sends calls in *batches* to a *pool*, which is a queue in this
process or, for an executor with a name, in the group. A *worker* is a thread that holds one batch at a time. Its child
process, the *runner*, makes the calls. Workers only report what has happened; the submitter alone decides what runs
again.

| file | contents |
|---|---|
| `_executor.py` | `Executor`, the submitter, and the pool of an executor without a name |
| `_calls.py` | the submitter's record of unfinished calls, and the forming of batches |
| `_messages.py` | batches and reports |
| `_pool_queues.py` | the queues of a named pool |
| `_named_pool.py`, `_named_sources.py` | the submitter's and the workers' ends of those queues |
| `_workers.py` | the worker threads |
| `_runner.py`, `_runner_main.py` | the worker's control of its runner, and the runner's own program |
| `_runner_tree.py` | the killing of a runner with its subprocesses |
| `_code_versions.py` | the checks that a runner has the present code |
| `_errors.py` | the exceptions |
"""

from dthreading._system.modules.installation import explained_imports as _explained_imports

with _explained_imports:
    from dthreading.futures._errors import TimeLimitExceeded, WorkerDied
    from dthreading.futures._executor import Executor

__all__ = ["Executor", "TimeLimitExceeded", "WorkerDied"]
