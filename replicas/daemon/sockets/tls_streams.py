# SPDX-License-Identifier: Apache-2.0
"""Encrypted connections: which ones are, and the layer between such a connection and its socket.

Whoever comes says so with his first byte. Whoever is dialed is spoken to in the clear on this machine alone.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, cast

from dthreading.errors import ProtocolError
from dthreading.wire.auth import UNIX, Binding
from dthreading.wire.identity import Certificates
from replicas.daemon.sockets.connections import READ_BYTES, Connection, shared_buffer
from replicas.daemon.sockets.credentials import Credentials, Unencrypted

if TYPE_CHECKING:
    from dthreading.wire.identity import Identity
    from dthreading.wire.tls_channel import Channel

__all__ = ["Dialing", "Incoming", "SecureStream", "binding"]

TLS_BEGINS = 0x16
"""The first byte of an encrypted connection. A frame of ours begins with the highest byte of its length: 0 or 1."""


def binding(transport: asyncio.BaseTransport | None, end: str) -> Binding:
    """How a connection is bound. `end`: the acceptor's, "sockname" or "peername"."""
    assert transport is not None
    bound = transport.get_extra_info("binding")
    if bound is not None:
        return cast("Binding", bound)
    address = transport.get_extra_info(end)
    return Binding.to_address(address) if isinstance(address, tuple) else UNIX


class _Undecided(asyncio.BufferedProtocol):
    """Stands in a connection's place until it is known how to speak."""

    __slots__ = ("_connection", "_transport")

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._transport: asyncio.Transport | None = None

    def get_buffer(self, sizehint: int) -> memoryview:
        del sizehint
        return shared_buffer

    def eof_received(self) -> bool:
        return self._connection.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._connection.connection_lost(exc)


class Incoming(_Undecided):
    """An accepted connection before its first byte."""

    __slots__ = ("_credentials",)

    def __init__(self, connection: Connection, credentials: Credentials) -> None:
        super().__init__(connection)
        self._credentials = credentials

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
                connection.cut()
                return
            connection.move_to(layer)
        transport.set_protocol(layer)
        layer.buffer_updated(nbytes)


class Dialing(_Undecided):
    """A connection that we dial, until it is there.

    Args:
        connection: that is to be.
        identity: what is proved there.
        host: that is dialed.
        relayed: it is encrypted on this machine, too.

    """

    __slots__ = ("_channel", "_host", "_identity")

    def __init__(self, connection: Connection, identity: Identity | None, host: str, *, relayed: bool) -> None:
        super().__init__(connection)
        self._identity = identity
        self._host = host
        # Made before anything is connected, since its files may be missing.
        self._channel = self._dial() if relayed or isinstance(identity, Certificates) else None

    def _dial(self) -> Channel:
        from dthreading.wire import tls_channel  # noqa: PLC0415 - `ssl` takes long, and a lone machine needs none

        return tls_channel.dial(self._identity, self._host)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport = cast("asyncio.Transport", transport)
        if binding(transport, "peername").local and self._channel is None:
            transport.set_protocol(self._connection)
            self._connection.connection_made(transport)
        else:
            layer = SecureStream(self._connection, transport, self._channel or self._dial(), None)
            transport.set_protocol(layer)
            layer.begin()

    def buffer_updated(self, nbytes: int) -> None:
        raise AssertionError(nbytes)


class SecureStream(asyncio.Transport, asyncio.BufferedProtocol):
    """Encrypts: to the stream below it a protocol, to the connection above it a transport.

    Args:
        connection: hears of the connection when it is secured, if it was dialed.
        stream: the socket.
        channel: of our end.
        credentials: for one that we accepted.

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
        """The side that dialed says the first word."""
        self._channel.decrypt(b"")
        self._stream.write(self._channel.leaving())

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
            self._stream.write(channel.leaving())  # which says why
            connection.broken(str(error))
            connection.cut()
            return
        if type(plain) is int and plain:
            connection.buffer_updated(plain)
            return
        if self._binding is None:
            self._stream.write(channel.leaving())
            if channel.established:
                self._established()
        if plain:
            self._pass_on(cast("bytes", plain))
        if channel.ended and not connection.closed:
            connection.eof_received()

    def _pass_on(self, plain: bytes) -> None:
        """Of several records."""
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

    def is_closing(self) -> bool:
        return self._stream.is_closing()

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

    def pause_reading(self) -> None:
        self._stream.pause_reading()

    def resume_reading(self) -> None:
        self._stream.resume_reading()
