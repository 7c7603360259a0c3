# SPDX-License-Identifier: Apache-2.0
"""The parts that all public objects share: handles, proxies, arguments, pickling, and sharing a private object.

A public object such as a `Lock` is a *handle*, which passes each call to its *implementation*. The implementation of a
private object is *local*: it works inside one process. That of a shared object is a *proxy*, which calls the group. A
private object *moves* to the group when another process needs it, and its handle then gets a proxy.

- `handle`: the base of all handles.
- `proxy_handle`: the base of the handles for threads, and their pickles.
- `proxy`: the base of the proxies.
- `name_checks`: whether a proxy's name stands for the object that the program expects.
- `private`: the bases of the local implementations, and the move.
- `async_handle`, `async_proxy`, `async_private`, `async_results`: the same parts for coroutines.
- `origins`: how an unpickled proxy finds its group.
- `lifetimes`: how long the process stays attached to an object, and `delete`.
- `reprs`: reading an object's state for `repr`, also during an outage.
- `exit_warning`, `slow_keepers`: the messages for items that end with the process, and for a stalled keeper.
- `arguments`, `durations`: checks and conversions of users' arguments.
- `joint_calls`: a hook for `dthreading.testing`, which has to know of calls on several objects at once.
"""
