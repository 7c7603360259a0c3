# SPDX-License-Identifier: Apache-2.0
"""Tools for a service to learn who leads, who is alive, and what has changed.

- `_follow` has `follow`, which loops over the states of an object.
- `_usage` has `usage`, which reports an object's holders and waiters.
- `Config`, `Election` and `Members` are ready-made classes from `dthreading.objects.ready`.

`follow` and `usage` are functions, so that they hide no method of a subclass and no entry of a container.
"""

from dthreading._system.modules.installation import explained_imports as _explained_imports

with _explained_imports:
    from dthreading.coordination._follow import Follower, follow
    from dthreading.coordination._usage import Usage, usage
    from dthreading.objects import named
    from dthreading.objects.ready import Config, Election, Members

__all__ = ["Config", "Election", "Follower", "Members", "Usage", "follow", "named", "usage"]
