# SPDX-License-Identifier: Apache-2.0
"""What a service needs to know: who leads, who is alive, and what has changed.

`follow` and `usage` are functions, so that they hide no method of a subclass and no entry of a container.
"""

from dthreading._system.modules.installation import explained_imports as _explained_imports

with _explained_imports:
    from dthreading.coordination._follow import Follower, follow
    from dthreading.coordination._usage import Usage, usage
    from dthreading.objects import named
    from dthreading.objects.ready import Config, Election, Members

__all__ = ["Config", "Election", "Follower", "Members", "Usage", "follow", "named", "usage"]
