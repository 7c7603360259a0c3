# SPDX-License-Identifier: Apache-2.0
"""TLS for the daemon's connections: when it is used, and the layer between a connection and its socket.

An accepted connection shows by its first byte whether it uses TLS. A dialed one is plaintext only within this machine.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, cast

from dthreading.errors import ProtocolError
from dthreading.wire.auth.handshake import UNIX, Binding
from dthreading.wire.auth.keys import Certificates
from replicas.daemon.sockets.connections import READ_BYTES, Connection, shared_buffer
from replicas.daemon.sockets.credentials import Credentials, Unencrypted
from replicas.daemon.sockets.streams import connect

if TYPE_CHECKING:
    from dthreading.wire.auth.keys import Identity
    from dthreading.wire.auth.tls_channel import Channel
    from replicas.daemon.process.loop import Loop
    from replicas.daemon.settings.address import Address

__all__ = ["Incoming", "binding", "dial"]

TLS_BEGINS = 0x16
"""The first byte of a TLS connection. Our frames begin with the highest byte of their length: 0 or 1."""


def binding(transport: asyncio.BaseTransport | None, end: str) -> Binding:
    """The connection's channel binding. `end` names the accepting side: "sockname" or "peername"."""
    assert transport is not None
    bound = transport.get_extra_info("binding")
    if bound is not None:
        return cast("Binding", bound)
    address = transport.get_extra_info(end)
    return Binding.to_address(address) if isinstance(address, tuple) else UNIX


async def dial(
    loop: Loop, address: Address, connection: Connection, identity: Identity | None, *, relayed: bool
) -> None:
    """Connects `connection`, with TLS if the peer is on another machine, behind a relay, or shown a certificate.

    Raises:
        OSError: it cannot be connected.

    """

    def new_channel() -> Channel:
        from dthreading.wire.auth import tls_channel  # noqa: PLC0415 - `ssl` is slow to import, and loopback needs none

        return tls_channel.dial(identity, address.host)

    # Made before connecting, since the certificate's files may be missing.
    channel = new_channel() if relayed or isinstance(identity, Certificates) else None
    # The protocol is replaced below, before anything can be read.
    stream = await connect(loop, address.path or (address.host, address.port), asyncio.BufferedProtocol())
    if channel is None and binding(stream, "peername").local:
        stream.set_protocol(connection)
        connection.connection_made(stream)
    else:
        layer = SecureStream(connection, stream, channel or new_channel(), None)
        stream.set_protocol(layer)
        layer.begin()


class Incoming(asyncio.BufferedProtocol):
    """The protocol of an accepted connection until its first byte shows whether it uses TLS."""

    __slots__ = ("_connection", "_credentials", "_transport")

    def __init__(self, connection: Connection, credentials: Credentials) -> None:
        self._connection = connection
        self._credentials = credentials
        self._transport: asyncio.Transport | None = None

    def get_buffer(self, sizehint: int) -> memoryview:
        del sizehint
        return shared_buffer

    def eof_received(self) -> bool:
        return self._connection.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._connection.connection_lost(exc)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._connection.connection_made(transport)

    def buffer_updated(self, nbytes: int) -> None:
        connection, transport = self._connection, self._transport
        assert transport is not None
        layer: Connection | SecureStream = connection
        if shared_buffer[0] == TLS_BEGINS:
            try:
                layer = SecureStream(connection, transport, self._credentials.accept(), self._credentials)
            except Unencrypted as error:
                connection.broken(f"it wants to encrypt: {error}")
                connection.abort()
                return
            connection.move_to(layer)
        transport.set_protocol(layer)
        layer.buffer_updated(nbytes)


class SecureStream(asyncio.Transport, asyncio.BufferedProtocol):
    """Encrypts. It is the protocol of the stream below it, and the transport of the connection above it.

    Args:
        connection: if it was dialed, its `connection_made` is called when the TLS handshake is done.
        stream: the socket's transport.
        channel: our end's TLS state.
        credentials: for an accepted connection; None for a dialed one.

    """

    __slots__ = ("_binding", "_channel", "_connection", "_credentials", "_stream")

    def __init__(
        self, connection: Connection, stream: asyncio.Transport, channel: Channel, credentials: Credentials | None
    ) -> None:
        super().__init__()
        self._connection = connection
        self._stream = stream
        self._channel = channel
        self._credentials = credentials
        self._binding: Binding | None = None

    def begin(self) -> None:
        """Sends the ClientHello."""
        self._channel.decrypt(b"")
        self._stream.write(self._channel.pending_output())

    # --- to the stream

    def get_buffer(self, sizehint: int) -> memoryview:
        del sizehint
        return shared_buffer

    def buffer_updated(self, nbytes: int) -> None:
        channel, connection = self._channel, self._connection
        try:
            if self._binding is None:
                plain: int | bytes = channel.decrypt(shared_buffer[:nbytes])
            else:
                plain = channel.decrypt_in_place(shared_buffer, nbytes)
        except ProtocolError as error:
            self._stream.write(channel.pending_output())  # the alert
            connection.broken(str(error))
            connection.abort()
            return
        if type(plain) is int and plain:
            connection.buffer_updated(plain)
            return
        if self._binding is None:
            self._stream.write(channel.pending_output())
            if channel.established:
                self._established()
        if plain:
            self._pass_on(cast("bytes", plain))
        if channel.ended and not connection.closed:
            connection.eof_received()

    def _pass_on(self, plain: bytes) -> None:
        """Delivers plaintext that was not decrypted in place, one buffer at a time."""
        for start in range(0, len(plain), READ_BYTES):
            part = plain[start : start + READ_BYTES]
            shared_buffer[: len(part)] = part
            self._connection.buffer_updated(len(part))

    def _established(self) -> None:
        if self._credentials is not None:
            self._binding = self._credentials.shown(self._channel)
        else:
            self._binding = self._channel.binding
            self._connection.connection_made(self)

    def eof_received(self) -> bool:
        return self._connection.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._connection.connection_lost(exc)

    def pause_writing(self) -> None:
        self._connection.pause_writing()

    def resume_writing(self) -> None:
        self._connection.resume_writing()

    # --- to the connection

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        self._stream.write(self._channel.encrypt(data))

    def close(self) -> None:
        self._stream.close()

    def abort(self) -> None:
        self._stream.abort()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "binding":
            return self._binding
        if name == "certified":
            return self._channel.other
        return self._stream.get_extra_info(name, default)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._stream.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        return self._stream.get_write_buffer_size()
