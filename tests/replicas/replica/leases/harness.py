# SPDX-License-Identifier: Apache-2.0
"""A group with a lock holder, for the tests of when its session ends."""

from dthreading._system.nonces import make_nonce, marked
from dthreading.wire import messages as wire
from tests.replicas.replica.harness import TTL_MS, Group


class Clients:
    """A group, and a holder of the lock "x" on connection 7 of its leader."""

    def __init__(self) -> None:
        self.group = Group()
        self.leader = self.group.leader()
        self.core = self.group.replicas[self.leader]
        self.holder = self.opens(7)
        self.group.attach(self.leader, 7, self.holder)
        self.group.send(self.leader, 7, wire.Call(self.holder, 0, 1, 1, "acquire", (True, 1), False))

    def opens(self, connection: int, *, at: int = 0, namespace: str = "test", **whose: int) -> int:
        """Opens a session of the holder's process and program, unless `whose` says otherwise."""
        own = marked(b"%08d" % connection, whose.get("began", 5), whose.get("stack", 160))
        opening = wire.Open(make_nonce(own, b"elsewhere", whose.get("pid", 1)), TTL_MS, namespace, "a test")
        self.group.send(at or self.leader, connection, opening)
        return next(said.session for said in self.group.received[connection] if isinstance(said, wire.Opened))

    def leases_pass(self, *living: tuple[int, int, int]) -> None:
        """Lets two leases pass, with keepalives only from `living`: (replica, connection, session)."""
        for beat in range(1, 5):
            self.group.pass_ms(TTL_MS // 2, step_ms=100)
            for at, connection, session in living:
                self.group.send(at, connection, wire.Keepalive(session, beat))

    def disconnects(self) -> None:
        self.core.client_gone(7)
        self.group.deliver_all()

    @property
    def lives(self) -> bool:
        return self.holder in self.core.machine.sessions
