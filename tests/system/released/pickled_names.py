# SPDX-License-Identifier: Apache-2.0
"""The modules and names that stored pickles contain. None may be removed or renamed."""

from typing import Final

_PRIMITIVES: Final = "Barrier BoundedSemaphore Condition Event Lock ReadWriteLock Semaphore"
_CONTAINERS: Final = "Array Dict List Namespace Set Value"
_QUEUES: Final = "LifoQueue PriorityQueue Queue"

BY_MODULE: Final = {
    # Public classes and functions, of which a program may store a reference or an instance.
    "dthreading": f"{_PRIMITIVES} {_CONTAINERS} RLock Group Manager PrivateNameWarning TemporaryName Transaction",
    "dthreading._client.process.deadlines": "deadline",
    "dthreading._client.proxies.lifetimes": "delete",
    "dthreading._client.settings.config": "configure",
    "dthreading.asyncio": f"{_PRIMITIVES} {_CONTAINERS} {_QUEUES}",
    "dthreading.coordination": "Follower",
    "dthreading.coordination._usage": "Usage",
    "dthreading.errors": (
        "AmbiguousName Busy ChangeUndone ClassMismatch Conflict DThreadingError DeadlineExceeded Deadlock"
        " GroupUnreachable InternalError ItemUnreadable LimitExceeded LockLost NotAllowed NotAuthenticated NotPlain"
        " ObjectGone ObjectMismatch OutcomeUnknown ProtocolError ShutDown TasksLost WrongGroup"
    ),
    "dthreading.futures": "Executor TimeLimitExceeded WorkerDied",
    "dthreading.jobs": "Schedule",
    "dthreading.objects.ready": (
        "Bank BinaryTree Claim Config Counter Election JobManager Log Members RateLimiter Stack"
    ),
    "dthreading.queue": f"{_QUEUES} Fail Postpone SimpleQueue",
    # What the pickles of our objects, of items and of the state of users' classes call when they are loaded.
    "dthreading._groups.scopes": "_find",
    "dthreading.asyncio.async_proxies": "_revive",
    "dthreading.objects.async_proxy": "Awaited",
    "dthreading.wire.classes.data": "Iterated",
    "dthreading.wire.classes.pickled": "known",
    "dthreading.wire.pickles": "defined_in_script",
    "dthreading.wire.raised": "give",
    "dthreading.wire.values": "_global_named",
    # Modules that exist only for pickles.
    "dthreading._client.containers.added_methods": "_LeftToSubclass",
    "dthreading._client.primitives.queue_mending": "FailedItem",
    "dthreading.proxy": "_revive",
}
"""What any unpickler finds."""

NAMES: Final = {f"{module}:{name}" for module, names in BY_MODULE.items() for name in names.split()}

FORMER_NAMES: Final = {
    "dthreading.config:configure",
    "dthreading.naming:PrivateNameWarning",
    "dthreading.primitives.complaints:PrivateNameWarning",
    "dthreading.primitives.lifetimes:delete",
    "dthreading.runtime:delete",
}
"""The public names of `dthreading` whose modules are gone. They are found in the items and values of a group."""

MOVED_SINCE_0_15_0: Final = {
    "dthreading._client.calls.deletion:_DeletionUnknown",
    "dthreading._client.primitives.threads_only:_NotAsynchronous",
    "dthreading._client.proxies.holding.losses:LockLostBeforeRelease",
    "dthreading._client.proxies.holding.losses:LockLostDuringRelease",
    "dthreading._client.public.queues:task_from",
    "dthreading.asyncio._several_queues:task_from",
    "dthreading.coordination._followers:follow",
    "dthreading.objects.bundling.scopes:NotByValue",
}
"""Other public functions whose modules are gone, and private exceptions that reach programs. Items find them too."""
