# SPDX-License-Identifier: Apache-2.0
"""Finds the group to which an unpickled proxy belongs.

A pickle names its object's group, its *origin*, by an id and the addresses of its servers. The process that loads the
pickle must use the same group, or one that was restored from it. Otherwise the same name would stand for another object
there. If the process uses several groups, the package `_groups` supplies the functions that search among them. The
right group may be down, so a call may have to wait for it.
"""

from typing import Final
lazy from collections.abc import Callable, Iterator, Sequence

from dthreading._client.discovery import embedded
from dthreading._client.discovery.admin_client import ask_server
from dthreading._client.process import deadlines
from dthreading._client.session.calls import PEEK, Target
from dthreading._client.settings import config
from dthreading._client.settings.projects import program
from dthreading._client.transport import runtime
from dthreading._system.os_calls import monotonic
from dthreading.errors import GroupUnreachable, WrongGroup
from dthreading.wire.identifiers import descends
from dthreading.wire.messages import Lifetime

type Origin = tuple[str, Sequence[str]]
"""The id and the servers of a pickle's group. It is stored, so it is a plain tuple."""


SERVERS_OMITTED: Final[list[str]] = []
"""The servers in the pickle of another group's object. They are left out, so that no release connects to them.

Compare it with `==`, and never by its truth: the empty `""` and `()` stand for the embedded group.
"""

SERVERS_OF_0_1_0: Final = ()
"""The servers that release 0.1.0 pickled for the embedded group. Later releases pickle "", which tells them apart."""

find_group: Callable[[Target, str, Sequence[str]], str] | None = None
"""Returns the key for a pickle's group id and servers. `_groups` sets it before there is a second group."""

has_reached: Callable[[Target, str, Sequence[str]], bool] | None = None
"""Whether `find_group` would return without contacting a group. `_groups` sets it too."""

is_down: Callable[[Target, str, Sequence[str]], bool] | None = None
"""Whether `find_group` has timed out, and the group may still answer. `_groups` sets it too."""

_TIMEOUT_MIN_S: Final = 1e-6
"""The timeout for a call whose time has run out already. 0 would turn the call into one that does not wait."""

OUTAGE_POLL_S: Final = 0.1
"""How often a call without a timeout checks whether the group of an unpickled proxy has answered."""


def origin_of(key: str) -> Origin:
    """Returns the origin that a pickle gives for the group with that key."""
    if key:
        return runtime.client(key).cluster, SERVERS_OMITTED
    servers = config.bind().servers or ""  # not `()`, which marks a pickle of release 0.1.0
    return runtime.client(key).cluster, servers


def is_known(target: Target, origin: Origin) -> bool:
    """Whether a process with several groups knows which is meant, without contacting any."""
    return has_reached is not None and has_reached(target, *origin)


def is_unreachable(target: Target, origin: Origin | None) -> bool:
    """Whether a search for that group has timed out, and it may still answer."""
    return is_down is not None and origin is not None and is_down(target, *origin)


def locate(target: Target, origin: Origin, probe: tuple[str, tuple[object, ...]]) -> None:
    """Points the target to the group of `origin`, or one that was restored from it. `probe` is as in `Proxy`.

    Raises:
        WrongGroup: this process uses no such group.

    """
    cluster, servers = origin
    if config.other_groups:
        assert find_group is not None
        target.group = find_group(target, cluster, servers)
    client = runtime.client(target.group)
    # If our group was restored since this process's last call, its id here is out of date. Any call refreshes it.
    if descends(cluster, client.cluster):
        client.call(target, *probe, PEEK)
    own = client.cluster
    if own != cluster and not descends(own, cluster):
        where = "made with a Group" if servers == SERVERS_OMITTED else ", ".join(servers) or "embedded"
        raise WrongGroup(
            f"{target} belongs to the group {cluster} ({where}), and this process is bound to the group {own}"
        )


def namespace_of(namespace: str, name: str, kind: str, lifetime: int) -> str:
    """Returns the current namespace of an object that release 0.1.0 has pickled under `namespace`.

    In the embedded group, that release used the path of the script as the namespace of a named object. The namespace is
    now the project. Only the group knows which objects it has moved to a project, so it is asked.
    """
    settings = config.bind()
    if settings.servers or lifetime != Lifetime.NAMED or namespace == settings.namespace:
        return namespace
    return str(ask_server(settings, embedded.server_name(), "home", (namespace, name, kind, program())))


def retry_delays(
    target: Target, try_resolve: Callable[[], bool], seconds: float | None, *, may_time_out: bool
) -> Iterator[float]:
    """Repeats `try_resolve` as `Proxy.resolve_within` describes, and yields how long to sleep between the attempts."""
    began = monotonic()
    while not try_resolve():
        if deadlines.has_passed():
            raise GroupUnreachable(f"the group of {target} had not answered by the deadline")
        pause_s = OUTAGE_POLL_S
        if seconds is not None:
            most_s = seconds if may_time_out else max(seconds, config.current().lease)
            pause_s = min(pause_s, began + most_s - monotonic())
            if pause_s <= 0 and may_time_out:
                return
            if pause_s <= 0:
                raise GroupUnreachable(f"the group of {target} has not answered for {most_s:g} s")
        yield deadlines.at_most(pause_s)


def time_left(seconds: float | None, began: float) -> float | None:
    """Returns the seconds that remain of a timeout that has run since `began`."""
    return None if seconds is None else max(began + seconds - monotonic(), _TIMEOUT_MIN_S)
