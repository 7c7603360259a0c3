# SPDX-License-Identifier: Apache-2.0
"""A `Link` with TLS: frames are encrypted as they leave the outbox, and received bytes are decrypted before framing.

One thread may read while another writes, but a TLS object is not thread-safe. So a lock guards that object, and never
the socket. It is an RLock, since a signal handler may make a call inside another, and it is acquired with a timeout,
since its holder may be stuck.
"""

import contextlib
import threading
lazy from collections.abc import Callable

from dthreading._client.connection.link import STUCK_S, Link
from dthreading._client.process.printed_warnings import warn_once
from dthreading.errors import NotAuthenticated, ProtocolError
from dthreading.wire.auth import tls_channel
from dthreading.wire.framing import FrameDecoder
from dthreading.wire.limits import HANDSHAKE_FRAME_BYTES_MAX
from dthreading.wire.sockets import dead_peers
lazy from dthreading._client.discovery.resolve import Endpoint
lazy from dthreading.wire.auth.keys import Identity
lazy from dthreading.wire.messages import Message

__all__ = ["SecureLink"]


class _Decrypter(FrameDecoder):
    """Decrypts received bytes, and splits them into frames."""

    def __init__(self, decrypt: Callable[[bytes | bytearray | memoryview], bytes], body_bytes_max: int) -> None:
        super().__init__(body_bytes_max)
        self._decrypt = decrypt

    def feed(self, data: bytes | bytearray | memoryview) -> list[bytes]:
        try:
            plain = self._decrypt(data)
        except ProtocolError as error:
            self.broken = str(error)
            raise
        if not plain:
            return []
        return super().feed(plain)


class SecureLink(Link):
    """A connection that completes a TLS handshake before dthreading's own handshake."""

    encrypted = True

    def __init__(self, endpoint: Endpoint, identity: Identity | None) -> None:
        # This may raise, so it comes before a socket is opened.
        self._channel = tls_channel.dial(identity, endpoint.host, warn_once)
        super().__init__(endpoint, identity)
        self._lock = threading.RLock()
        self._decoder = _Decrypter(self._decrypt, HANDSHAKE_FRAME_BYTES_MAX)
        self._greeted = False
        """Whether TLS is established, and dthreading's own handshake has begun."""

    # --- any thread

    def _take_outbox(self) -> bytes:
        """Removes frames from the outbox, and returns them encrypted.

        If a stuck thread has the TLS object, the frames are dropped and the link is marked as broken.
        """
        data = super()._take_outbox()
        if not data:
            return b""
        if not self._lock.acquire(timeout=STUCK_S + self.slack_s):
            self.broken = "a thread did not come back from reading"
            return b""
        try:
            return self._channel.encrypt(data)
        finally:
            self._lock.release()

    def _decrypt(self, data: bytes | bytearray | memoryview) -> bytes:
        if not self._lock.acquire(timeout=STUCK_S + self.slack_s):
            raise ProtocolError("a thread did not come back from a write")
        try:
            return self._channel.decrypt(data)
        finally:
            self._lock.release()

    # --- the service thread, which is the only user until the handshake is done

    def _connected(self) -> None:
        self._identify_peer()  # only to set `peer`: the handshake is bound to the TLS channel
        with contextlib.suppress(OSError):  # the connection has already ended
            self.watched = dead_peers.watch(self.socket)
        self._channel.decrypt(b"")  # starts the TLS handshake
        self._continue_handshake()

    def read(self, *, receive: bool = True) -> list[Message]:
        """As `Link.read`, and also advances the TLS handshake. An untrusted certificate raises `NotAuthenticated`."""
        try:
            messages = super().read(receive=receive)
        except ProtocolError as error:
            if self._channel.distrusted:
                raise NotAuthenticated(f"{self.name}: {error}") from None
            raise
        if not self._greeted:
            if self.broken is not None:
                # This usually continues the message "... closed the connection".
                self.broken = f"{self.broken} instead of encrypting it: its log says why"
            self._continue_handshake()
        return messages

    def _continue_handshake(self) -> None:
        """Continues the TLS handshake, and sends dthreading's Hello once TLS is established."""
        self.unsent += self._channel.pending_output()
        self._write_unsent()
        if self._channel.established:
            self._greeted = True
            self._greet(self._channel.binding)
