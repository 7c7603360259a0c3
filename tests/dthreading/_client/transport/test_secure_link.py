# SPDX-License-Identifier: Apache-2.0
"""A link with TLS on a real socket, whose server is played by the test."""

import os
import select
import socket

import pytest

from dthreading._client.discovery.resolve import Endpoint
from dthreading._client.transport import link as transport_link
from dthreading._client.transport.link import SecureLink
from dthreading.errors import NotAuthenticated, ProtocolError
from dthreading.wire.auth.certificates import make_certificate
from dthreading.wire.auth.handshake import Binding, HandshakeAcceptor
from dthreading.wire.auth.keys import Key, Keys
from dthreading.wire.auth.tls_channel import Channel, server_context
from dthreading.wire.codec import FrameDecoder, decode, encode, frame
from dthreading.wire.messages import Alive, Keepalive, Welcome
from tests.dthreading.conftest import WAIT_S

KEY = Key.of(bytes(32))


class Server:
    """The other end of one link."""

    def __init__(self, folder):
        self.certificate, pem = make_certificate(KEY.secret, KEY.group)
        (folder / "server.pem").write_bytes(pem)
        self.channel = Channel(server_context(str(folder / "server.pem"), lambda _: None))
        self.decoder = FrameDecoder()
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.link = SecureLink(Endpoint("replica", socket.AF_INET, listener.getsockname()), KEY)
            self.socket, _ = listener.accept()
        self.socket.settimeout(WAIT_S)
        self.link.writable()

    def receive(self):
        """Returns the link's next message. Both ends continue the TLS handshake meanwhile."""
        while True:
            ready, _, _ = select.select([self.link, self.socket], [], [], WAIT_S)
            if self.link in ready:
                self.link.read()
                continue
            bodies = self.decoder.feed(self.channel.decrypt(self.socket.recv(65536)))
            self.socket.sendall(self.channel.pending_output())
            if bodies:
                return decode(*bodies)

    def deliver(self, data):
        """Sends raw bytes, and returns the messages that the link makes of them."""
        self.socket.sendall(data)
        select.select([self.link], [], [], WAIT_S)
        return self.link.read()

    def encrypt(self, message):
        return self.channel.encrypt(frame(encode(message)))

    def shake_hands(self, certificate):
        acceptor = HandshakeAcceptor(Keys.of(KEY.secret), os.urandom(16), Binding.to_certificate(certificate))
        self.deliver(self.encrypt(acceptor.step(self.receive())))
        assert acceptor.step(self.receive()) is None
        self.deliver(self.encrypt(Welcome("group", 1, "", ())))


@pytest.fixture
def server(tmp_path):
    made = Server(tmp_path)
    yield made
    made.socket.close()
    made.link.close()


@pytest.fixture
def connected(server):
    server.shake_hands(server.certificate)
    assert server.link.welcome is not None
    return server


def test_frames_are_encrypted_on_the_wire(connected):
    plain = frame(encode(Keepalive(7, 1)))
    connected.link.outbox.append(plain)
    connected.link.flush()
    assert plain not in connected.socket.recv(65536, socket.MSG_PEEK)
    assert connected.receive() == Keepalive(7, 1)


def test_record_that_arrives_in_parts_is_decrypted(connected):
    record = connected.encrypt(Alive(7, 1))
    assert connected.deliver(record[:-1]) == []
    assert connected.deliver(record[-1:]) == [Alive(7, 1)]


def test_damaged_record_raises_in_service_thread_and_not_in_reading_caller(connected):
    """The service thread reconnects then, and the call is sent again."""
    record = bytearray(connected.encrypt(Alive(7, 1)))
    record[-1] ^= 1
    connected.socket.sendall(record)
    select.select([connected.link], [], [], WAIT_S)
    assert connected.link.receive() == []
    assert connected.link.is_corrupt
    with pytest.raises(ProtocolError):
        connected.link.read(receive=False)


def test_proof_for_another_certificate_is_refused(server):
    with pytest.raises((NotAuthenticated, ProtocolError)):
        server.shake_hands(b"another certificate")
    assert server.link.welcome is None


def test_disconnect_before_tls_handshake_points_to_servers_log(server):
    server.socket.shutdown(socket.SHUT_WR)
    select.select([server.link], [], [], WAIT_S)
    assert server.link.read() == []
    assert server.link.broken.endswith("instead of encrypting it: its log says why")


def test_write_beside_stuck_reader_breaks_link(connected, background, monkeypatch):
    monkeypatch.setattr(transport_link, "STUCK_S", 0.0)
    link = connected.link
    link.outbox.append(frame(encode(Keepalive(7, 1))))
    with link._lock:
        background(link.flush).result()
    assert link.broken == "a thread has not finished reading from the connection"
