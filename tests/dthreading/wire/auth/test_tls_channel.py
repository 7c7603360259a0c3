# SPDX-License-Identifier: Apache-2.0
"""Two ends of a TLS connection, joined in memory."""

import ssl

import pytest

from dthreading.errors import NotAuthenticated, ProtocolError
from dthreading.wire.auth.certificates import make_certificate
from dthreading.wire.auth.handshake import Binding
from dthreading.wire.auth.keys import Certificates, Key
from dthreading.wire.auth.tls_channel import RECORD_BYTES, Channel, certified_context, dial, server_context
from tests.replicas.daemon.certificate_authority import Authority

SECRET = b"s" * 32
CERTIFICATE, PEM = make_certificate(SECRET, "g1")


@pytest.fixture
def pem(tmp_path):
    (tmp_path / "group.pem").write_bytes(PEM)
    return str(tmp_path / "group.pem")


def connect(client, context):
    server = Channel(context)
    client.decrypt(b"")
    while not server.established:
        server.decrypt(client.pending_output())
        client.decrypt(server.pending_output())
    return client, server


@pytest.fixture
def ends(pem):
    return connect(dial(None, "replica"), server_context(pem, lambda _: None))


def test_binding_identifies_unverified_certificate_of_server(ends):
    client, server = ends
    assert client.binding == Binding.to_certificate(CERTIFICATE)
    assert server.other == ""


@pytest.mark.parametrize("chunk", [7, RECORD_BYTES, 10**6])
def test_data_arrives_in_chunks_of_any_size(ends, chunk):
    client, server = ends
    plain = b"secret text" * 4000
    sent = client.encrypt(plain)
    assert b"secret" not in sent
    assert b"".join(server.decrypt(sent[at : at + chunk]) for at in range(0, len(sent), chunk)) == plain
    assert not server.ended


def test_decrypt_in_place_returns_length_of_one_record_and_bytes_of_several(ends):
    client, server = ends
    buffer = memoryview(bytearray(2 * RECORD_BYTES))

    def receive(data):
        buffer[: len(data)] = data
        return client.decrypt_in_place(buffer, len(data))

    record = server.encrypt(b"one")
    assert (receive(record[:-1]), receive(record[-1:]), bytes(buffer[:3])) == (0, 3, b"one")
    assert receive(server.encrypt(b"two") + server.encrypt(b"three")) == b"twothree"


def test_changed_record_raises_protocol_error(ends):
    client, server = ends
    record = bytearray(client.encrypt(b"one"))
    record[-1] ^= 1
    with pytest.raises(ProtocolError):
        server.decrypt(record)


def test_plain_text_raises_protocol_error_without_distrust(pem):
    server = Channel(server_context(pem, lambda _: None))
    with pytest.raises(ProtocolError, match="no TLS connection"):
        server.decrypt(b"GET / HTTP/1.1\r\n\r\n")
    assert not server.distrusted


def test_server_chooses_context_by_group_of_dialers_key(pem):
    key, chosen = Key.of(SECRET), server_context(pem, lambda _: None)
    _, server = connect(dial(key, "replica"), server_context(pem, {key.group: chosen}.get))
    assert server.context is chosen


def test_dialer_with_certificates_verifies_server(pem):
    client = dial(Certificates(certificate=pem, key="", authority=pem), "replica")
    with pytest.raises(ProtocolError, match="its certificate is not"):
        connect(client, server_context(pem, lambda _: None))
    assert client.distrusted


def test_dial_names_unusable_file(pem, tmp_path):
    (tmp_path / "text").write_text("no certificate")
    files = Certificates(certificate=pem, key="", authority=pem)
    for field in "certificate", "authority":
        for path in str(tmp_path / "text"), str(tmp_path / "missing"):
            with pytest.raises(NotAuthenticated) as raised:
                dial(files._replace(**{field: path}), "replica")
            assert path in str(raised.value)


@pytest.fixture
def authorities(tmp_path_factory):
    """A root, and two authorities that it has signed."""
    root = Authority(tmp_path_factory.mktemp("root"))
    return {"root": root} | {name: Authority(tmp_path_factory.mktemp(name), parent=root) for name in ("ours", "other")}


def certificates_from(issuer, name, trusted):
    """The certificate comes with its issuer's, as a complete chain does."""
    path = issuer.issue(name, "127.0.0.1")
    path.write_bytes(path.read_bytes() + issuer.file.read_bytes())
    return Certificates(str(path), "", str(trusted.file))


def connect_certified(client_issuer, server_issuer, trusted):
    client = dial(certificates_from(client_issuer, "ada", trusted), "127.0.0.1")
    return connect(client, certified_context(certificates_from(server_issuer, "one", trusted), lambda _: None))


@pytest.mark.parametrize("trusted", ["root", "ours"])
def test_authority_may_be_root_or_issuer(authorities, trusted):
    client, server = connect_certified(authorities["ours"], authorities["ours"], authorities[trusted])
    assert (client.established, server.other) == (True, "ada")


@pytest.mark.parametrize(("client", "server"), [("other", "ours"), ("ours", "other"), ("root", "ours")])
def test_issuer_as_authority_admits_nobody_else_under_its_root(authorities, client, server):
    with pytest.raises(ProtocolError, match="its certificate is not trusted"):
        connect_certified(authorities[client], authorities[server], trusted=authorities["ours"])


def test_root_is_trusted_although_context_cannot_list_certificates(authorities, monkeypatch):
    """The package `truststore` replaces `ssl.SSLContext` with such a class."""

    def refuse(_context):
        raise NotImplementedError

    monkeypatch.setattr(ssl.SSLContext, "get_ca_certs", refuse)
    client, _ = connect_certified(authorities["ours"], authorities["ours"], authorities["root"])
    assert client.established


def test_expired_root_is_checked_although_issuer_is_trusted_too(tmp_path_factory):
    root = Authority(tmp_path_factory.mktemp("root"), days=-1)
    issuer = Authority(tmp_path_factory.mktemp("issuer"), parent=root)
    root.file.write_bytes(root.file.read_bytes() + issuer.file.read_bytes())
    with pytest.raises(ProtocolError, match="certificate has expired"):
        connect_certified(issuer, issuer, trusted=root)


@pytest.mark.parametrize("trusted", ["root", "ours"])
def test_certificate_of_no_authority_is_not_trusted_by_itself(authorities, tmp_path, trusted):
    stranger = Authority(tmp_path).issue("one", "127.0.0.1")
    file = authorities[trusted].file
    file.write_bytes(file.read_bytes() + stranger.read_bytes())
    files = Certificates(str(stranger), "", str(file))
    with pytest.raises(ProtocolError, match="its certificate is not trusted"):
        connect(dial(files, "127.0.0.1"), certified_context(files, lambda _: None))


@pytest.mark.parametrize("harm", ["key of another certificate", "missing key", "empty authority"])
def test_dial_goes_on_with_last_certificates_while_their_files_are_unusable(tmp_path, harm):
    authority = Authority(tmp_path)
    certificate, key = authority.issue("orders"), tmp_path / "orders.key"
    key.write_bytes(certificate.read_bytes())
    files, warnings = Certificates(str(certificate), str(key), str(authority.file)), []
    last = dial(files, "replica", warnings.append).context
    if harm == "key of another certificate":
        authority.issue("orders")
    elif harm == "missing key":
        key.unlink()
    else:
        authority.file.write_text("")
    assert dial(files, "replica", warnings.append).context is last
    (warning,) = warnings
    assert str(tmp_path) in warning


def context_of_tls_1_2(protocol):
    context = ssl.SSLContext(protocol)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    return context


def test_server_refuses_client_of_tls_1_2(pem):
    client = Channel(context_of_tls_1_2(ssl.PROTOCOL_TLS_CLIENT), "replica")
    with pytest.raises(ProtocolError, match="no TLS connection: unsupported protocol"):
        connect(client, server_context(pem, lambda _: None))


def test_client_refuses_server_of_tls_1_2(pem):
    context = context_of_tls_1_2(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem)
    with pytest.raises(ProtocolError, match="no TLS connection: unsupported protocol"):
        connect(dial(None, "replica"), context)
