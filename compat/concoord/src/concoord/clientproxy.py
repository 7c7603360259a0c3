# SPDX-License-Identifier: Apache-2.0
"""The basic proxy: a call returns when the group has answered it."""

import contextlib
import hashlib
import logging
import threading
import time
from typing import Any, Final

from concoord import connection, exception
from concoord.rendezvous import Call
from dthreading.errors import ClassMismatch, DThreadingError, GroupUnreachable

AGAIN_S: Final = 0.1
"""Between two attempts at a group that is not there yet."""


def digest_of(token: str | None) -> str:
    """What stands for a token in calls, and so on the replicas' disks."""
    is_none = token in {None, "None"}  # as the proxies that ConCoord 1.1 wrote have it
    return "" if is_none else hashlib.sha256(str(token).encode()).hexdigest()


def call_of(name: str, arguments: tuple[Any, ...], named: dict[str, Any]) -> Call:
    """A call of this thread. `...` stands for a default that only the class knows, and is left out."""
    given = {key: value for key, value in named.items() if value is not ...}
    return threading.get_ident(), name, tuple(value for value in arguments if value is not ...), given


class ClientProxy:
    """Any number of threads may use one.

    Args:
        bootstrap: "host:port, host:port", or a domain name.
        timeout: seconds for which a call tries to reach the group.
        debug: tell on standard error how it connects.
        token: that of `concoord object -t`.

    """

    def __init__(self, bootstrap: str, timeout: float = 60, debug: bool = False, token: str | None = None) -> None:
        self._servers = ",".join(sorted(part.strip() for part in bootstrap.split(",")))
        self._timeout, self._token = timeout, digest_of(token)
        if debug:
            logging.basicConfig()
            logging.getLogger("dthreading").setLevel(logging.DEBUG)
        # A new group hears of its class just after it begins to listen.
        self.served: str = self._ask("served", again=ClassMismatch)

    def invoke_command(self, name: str, /, *arguments: Any, **named: Any) -> Any:
        """Calls the object's method of that name."""
        call = call_of(name, arguments, named)
        try:
            return self._ask("call", call)
        except (DThreadingError, exception.ConnectionError):
            raise
        except BaseException:  # it may come from a signal, and then no notification is to be spent on this thread
            with contextlib.suppress(DThreadingError):
                connection.group(self._servers).call("interrupted", self._token, call[0])
            raise

    def _ask(self, method: str, *arguments: Any, again: type[Exception] = GroupUnreachable) -> Any:
        deadline = time.monotonic() + self._timeout
        while True:
            try:
                return connection.group(self._servers).call(method, self._token, *arguments)
            except (GroupUnreachable, ClassMismatch) as error:
                if not isinstance(error, again) or time.monotonic() > deadline:
                    raise exception.ConnectionError(f"no ConCoord replica at {self._servers}: {error}") from None
            time.sleep(AGAIN_S)
