# SPDX-License-Identifier: Apache-2.0
"""Two ends of a TLS connection, joined in memory."""

import io
import os
import ssl
import time
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from dthreading.errors import NotAuthenticated, ProtocolError
from dthreading.wire.auth import tls_channel
from dthreading.wire.auth.certificates import make_certificate
from dthreading.wire.auth.handshake import Binding
from dthreading.wire.auth.keys import Certificates, Key
from dthreading.wire.auth.tls_channel import RECORD_BYTES, Channel, certified_context, dial, server_context
from tests.replicas.daemon.certificate_authority import Authority

DAY_S = 86_400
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
    assert server.common_name == ""
    assert not client.ended
    assert not client.distrusted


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
    assert (client.established, server.common_name) == (True, "ada")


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


def closing_record(channel):
    """The alert with which the other end announces the end of the connection."""
    with suppress(ssl.SSLWantReadError):
        channel._tls.unwrap()
    return channel.pending_output()


@pytest.mark.parametrize("in_place", [False, True])
@pytest.mark.parametrize(("before", "after"), [([], b""), ([b"one", b"two"], b""), ([b"one"], b"stray bytes")])
def test_closing_alert_ends_channel_after_the_data_before_it(ends, in_place, before, after):
    client, server = ends
    sent = b"".join(map(server.encrypt, before)) + closing_record(server) + after
    plain = client.decrypt_in_place(memoryview(bytearray(sent)), len(sent)) if in_place else client.decrypt(sent)
    assert (plain or b"") == b"".join(before)
    assert client.ended


def test_server_sends_nothing_after_the_handshake(pem):
    """A session ticket would make an idle connection readable."""
    client, server = dial(None, "replica"), Channel(server_context(pem, lambda _: None))
    client.decrypt(b"")
    server.decrypt(client.pending_output())
    client.decrypt(server.pending_output())
    server.decrypt(client.pending_output())
    assert server.established
    assert server.pending_output() == b""


def test_server_knows_validity_of_verified_certificate(authorities):
    began_s = int(time.time())
    _, server = connect_certified(authorities["ours"], authorities["ours"], authorities["root"])
    begins_s, ends_s = server.peer_validity
    assert began_s <= begins_s + 2 * DAY_S == ends_s - 30 * DAY_S <= time.time()


def test_client_without_certificate_has_no_validity(ends):
    _, server = ends
    assert server.peer_validity is None


def test_client_learns_that_server_does_not_trust_its_certificate(authorities):
    client = dial(certificates_from(authorities["other"], "ada", authorities["root"]), "127.0.0.1")
    files = certificates_from(authorities["ours"], "one", authorities["ours"])
    server = Channel(certified_context(files, lambda _: None))
    client.decrypt(b"")
    server.decrypt(client.pending_output())
    client.decrypt(server.pending_output())
    with pytest.raises(ProtocolError, match="its certificate is not trusted"):
        server.decrypt(client.pending_output())
    with pytest.raises(ProtocolError, match=r"^it does not trust our certificate: tlsv1 alert [a-z ]+$"):
        client.decrypt(server.pending_output())
    assert client.distrusted


def test_authorities_of_the_system_are_trusted_if_none_is_named(authorities, monkeypatch):
    root = authorities["root"]
    monkeypatch.setenv("SSL_CERT_FILE", str(root.file))
    files = Certificates(str(root.issue("one", "127.0.0.1")))
    client, server = connect(dial(files, "127.0.0.1"), certified_context(files, lambda _: None))
    assert (client.binding.certified, server.common_name) == (True, "one")


def test_chain_must_end_in_a_root_if_context_cannot_list_certificates(authorities, monkeypatch):
    monkeypatch.setattr(ssl.SSLContext, "get_ca_certs", Mock(side_effect=NotImplementedError))
    with pytest.raises(ProtocolError, match="its certificate is not trusted"):
        connect_certified(authorities["ours"], authorities["ours"], trusted=authorities["ours"])


@pytest.fixture
def encrypted(tmp_path):
    """Files whose key has the passphrase "right"."""
    authority = Authority(tmp_path)
    return Certificates(str(authority.issue("one", "127.0.0.1", passphrase=b"right")), "", str(authority.file))


@pytest.fixture
def prompt(monkeypatch):
    """Takes the place of the developer's terminal and standard input."""
    prompt = Mock(return_value="right")
    monkeypatch.setattr("getpass.getpass", prompt)

    def open_with_stdin(file, *arguments, **options):
        return io.BytesIO(f"{prompt()}\n".encode()) if file == 0 else Path(file).open(*arguments, **options)

    monkeypatch.setattr(tls_channel, "open", open_with_stdin, raising=False)
    return prompt


def pretend_inputs(monkeypatch, file, available):
    """Gives `tls_channel` a system that has only the `available` input. `file` stands for a terminal or a pipe."""
    system = Mock(wraps=os, O_RDONLY=os.O_RDONLY, devnull=os.devnull)
    system.ctermid.return_value = file if available == "terminal" else f"{file}.missing"
    system.fstat.side_effect = {0: Path(file if available == "stdin" else os.devnull).stat()}.get
    if available == "closed stdin":
        system.fstat.side_effect = OSError
    monkeypatch.setattr(tls_channel, "os", system)
    monkeypatch.setattr(tls_channel, "sys", Mock(platform="win32" if available == "console of Windows" else "linux"))


@pytest.mark.parametrize("available", ["terminal", "stdin", "console of Windows"])
@pytest.mark.usefixtures("prompt")
def test_passphrase_is_asked_for_where_it_can_be_answered(encrypted, monkeypatch, available):
    pretend_inputs(monkeypatch, encrypted.authority, available)
    _, server = connect(dial(encrypted, "127.0.0.1"), certified_context(encrypted, lambda _: None))
    assert server.common_name == "one"


@pytest.mark.parametrize(("available", "prompts"), [("nothing", 0), ("closed stdin", 0), ("terminal", 1)])
def test_encrypted_key_is_refused_without_the_right_passphrase(encrypted, prompt, monkeypatch, available, prompts):
    pretend_inputs(monkeypatch, encrypted.authority, available)
    prompt.return_value = "wrong"
    with pytest.raises(NotAuthenticated, match="is encrypted: store it without a passphrase"):
        dial(encrypted, "127.0.0.1")
    assert prompt.call_count == prompts


@pytest.mark.parametrize(
    ("certificate", "key", "said"),
    [
        ("own", "", r"own holds no private key in PEM format, and no other file is named .*--tls-key"),
        ("der", "key", r"der must contain certificates in PEM format: .* not DER or UTF-16"),
        ("utf16", "key", r"utf16 must contain certificates in PEM format"),
        ("joined", "key", r"joined must contain .* on a line of its own"),
        ("empty", "key", r"empty must contain certificates"),
        ("key", "own", r"key must contain certificates"),
        ("own", "der", r"der must contain a private key in PEM format"),
        ("own", "reversed", r"reversed must contain a private key"),
        ("reversed", "key", r"key does not match the first certificate in \S+reversed"),
    ],
)
def test_mistake_in_a_certificates_files_is_named(tmp_path, certificate, key, said):
    authority = Authority(tmp_path)
    own, private = authority.issue("ada").read_text().split("-----BEGIN PRIVATE")
    contents = {
        "own": own.encode(),
        "key": f"-----BEGIN PRIVATE{private}".encode(),
        "der": ssl.PEM_cert_to_DER_cert(own),
        "utf16": own.encode("utf-16"),
        "joined": own.rstrip().encode() + authority.file.read_bytes(),
        "reversed": authority.file.read_bytes() + own.encode(),
        "empty": b"",
    }
    for name, data in contents.items():
        (tmp_path / name).write_bytes(data)
    files = Certificates(str(tmp_path / certificate), key and str(tmp_path / key), str(authority.file))
    with pytest.raises(NotAuthenticated, match=said):
        certified_context(files, lambda _: None)


def test_authority_that_is_not_in_pem_format_is_named(tmp_path):
    authority = Authority(tmp_path)
    own = authority.issue("ada")
    authority.file.write_bytes(ssl.PEM_cert_to_DER_cert(authority.file.read_text()))
    with pytest.raises(NotAuthenticated, match=r"ca.pem holds no certificate of an authority: .* PEM format"):
        certified_context(Certificates(str(own), "", str(authority.file)), lambda _: None)
