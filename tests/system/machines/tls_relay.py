# SPDX-License-Identifier: Apache-2.0
"""A TLS man-in-the-middle between a client and a replica, which uses its own certificate and reads the traffic."""

import select
import socket
import ssl
import sys
import tempfile

from dthreading.wire.auth.certificates import make_certificate
from dthreading.wire.auth.tls_channel import client_context


def main(target: str) -> None:
    """Relay connections until killed."""
    _, pem = make_certificate(b"r" * 32, "relay")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with tempfile.NamedTemporaryFile() as file:
        file.write(pem)
        file.flush()
        context.load_cert_chain(file.name)
    host, _, port = target.rpartition(":")
    with socket.create_server(("127.0.0.2", 0)) as listener:
        print("127.0.0.2:{1}".format(*listener.getsockname()), flush=True)
        while True:
            came, _ = listener.accept()
            try:
                serve(came, context, (host, int(port)))
            except (OSError, ssl.SSLError) as error:
                print(f"{type(error).__name__}: {error}", file=sys.stderr, flush=True)


def serve(came: socket.socket, context: ssl.SSLContext, target: tuple[str, int]) -> None:
    with came, socket.create_connection(target) as goes:
        if came.recv(1, socket.MSG_PEEK) != b"\x16":
            encrypted: tuple[socket.socket, socket.socket] = (came, goes)
        else:
            encrypted = (
                context.wrap_socket(came, server_side=True),
                client_context().wrap_socket(goes, server_hostname="x"),
            )
        client, server = encrypted
        while True:
            for source in select.select(encrypted, [], [])[0]:
                data = source.recv(65536)
                if not data:
                    return
                (server if source is client else client).sendall(data)


if __name__ == "__main__":
    main(sys.argv[1])
