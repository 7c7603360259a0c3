# SPDX-License-Identifier: Apache-2.0
"""What tests may know about a public object beyond its public interface.

A public object, such as a `Lock`, is a handle that passes each call to its implementation. Tests reach the
implementation only through this module, so that a change of its private names needs a change in one place.

Use the public interface if it can say the same, and otherwise the function here that answers your question. Use
`implementation_of` only if the implementation itself is the subject of the test, for example to interrupt one of its
methods. If tests of several subjects need the same private attribute, add a function for it.

Programs that run in other processes import this module too, so it imports neither pytest nor, until it is needed, any
part of the client.
"""

from typing import Any

lazy from dthreading._client.containers import operations
lazy from dthreading._client.naming.names import Name
lazy from dthreading._client.session.calls import CallPolicy, Target


def implementation_of(handle: Any) -> Any:
    """Return the object's present implementation. Sharing a local object replaces it."""
    return handle._dthreading_impl


def twin_of(handle: Any) -> Any:
    """Return the object for threads on which a shared object for coroutines is built, and any other object itself."""
    return getattr(getattr(handle, "_dthreading_impl", None), "twin", handle)


# --- where an object is, and under which name


def is_local(handle: Any) -> bool:
    """Return whether the object still works inside this process, without the group."""
    return handle._dthreading_impl.is_local


def share_now(handle: Any) -> Any:
    """Move a local object for threads to the group, as pickling would, and return its proxy."""
    return handle._dthreading_impl.share()


def target_of(handle: Any) -> Target:
    """Return a shared object's address in calls: its group, namespace, name, lifetime and arguments.

    An object for threads has an empty namespace until its first use, or until `resolve_name`.
    """
    return handle._dthreading_impl.target


def resolve_name(handle: Any) -> None:
    """Fix a shared object's namespace and name now, as its first use would."""
    implementation = handle._dthreading_impl
    getattr(implementation, "proxy", implementation).resolve()


def is_resolved(handle: Any) -> bool:
    """Return whether the namespace and name of a shared object for threads are fixed."""
    return handle._dthreading_impl.is_resolved


def set_name(handle: Any, name: Name) -> None:
    """Give a shared object for threads another name or lifetime, before its first use. It keeps its arguments."""
    handle._dthreading_impl.set_name(name, target_of(handle).arguments)


# --- what the group holds


def replicated_object(group: Any, handle: Any) -> Any:
    """Return the object in the state machine of an in-process group, or None if it has none. This makes no call."""
    target = target_of(handle)
    return group.machine.find(target.namespace, target.name)


def raw_call(handle: Any, operation: str, arguments: tuple[object, ...], policy: CallPolicy) -> Any:
    """Send an operation for a shared object for threads, without its public method's checks, and return the answer."""
    return handle._dthreading_impl.call(operation, arguments, policy)


def raw_read(handle: Any, operation: str) -> Any:
    """Return the result of an operation that only reads, such as a condition's "waiters".

    It blocks, even in a coroutine. If the read fails, an object for coroutines raises, and one for threads gives None.
    """
    implementation = handle._dthreading_impl
    return implementation.read(operation) if hasattr(implementation, "twin") else implementation.peek(operation)


def status_of(handle: Any) -> Any:
    """Return the counts of a queue or a `ReadWriteLock` for threads, all from the same moment."""
    return handle._dthreading_impl.status()


def stored_value(container: Any, key: object) -> Any:
    """Return the value that the group has for a key. Unlike `container[key]`, it writes no pending change first."""
    proxy = container._dthreading_impl
    return proxy.decode(proxy.drive(operations.fetch(proxy.encode_key(key))).value)


def stored_values(container: Any) -> list[Any]:
    """Return all values that the group has for a container, without writing pending changes first."""
    proxy = container._dthreading_impl
    return [proxy.decode(row.value) for row in proxy.drive(operations.snapshot()).rows]


# --- what this process has on record


def hold_record(lock: Any) -> Any:
    """Return the record of the threads that hold a shared lock. Its `kept` is None unless the process keeps it."""
    return lock._dthreading_impl.holds


def taken_record(handle: Any) -> Any:
    """Return the record of the permits or items that threads have taken from a shared semaphore or queue."""
    return handle._dthreading_impl.taken


def grant_record(handle: Any) -> Any:
    """Return the record of the holds, permits or items that tasks have of a shared object for coroutines."""
    return handle._dthreading_impl.grants
