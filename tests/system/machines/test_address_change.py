# SPDX-License-Identifier: Apache-2.0
"""A replica keeps running while its machine's address changes, as after a network change or a new DHCP lease."""

from pathlib import Path

from dthreading.testing.machines import Machines
from tests.system.machines.group import SECRET, empty


def test_replica_is_reached_after_its_hostname_changes_address(machines: Machines, tmp_path: Path) -> None:
    """The replica is not restarted. Its name just resolves to another address, which may later be the old one again."""
    server, client = (empty(machines, name) for name in ("server", "client"))
    names = tmp_path / "hosts"
    names.write_text(f"127.0.0.1 localhost\n{server.address} locks\n")
    server.run("dthreading", "secret")
    client.put(server.folder / SECRET, str(SECRET))
    inside = ("unshare", "--mount", "sh", "-c", f'mount --bind {names} /etc/hosts && exec "$@"', "sh")
    replica = server.start(*inside, "dthreading-server", "--listen", "locks:7450")
    lock = ("python", "-c", "import dthreading; dthreading.Lock(name='orders').acquire()")
    client.environment["DTHREADING_SERVERS"] = "locks:7450"
    client.run(*inside, *lock)
    for address in ("10.77.1.1", server.address):
        server.host.move(address)
        names.write_text(f"127.0.0.1 localhost\n{address} locks\n")
        client.run(*inside, *lock)
        replica.wait_for(f"listens at {address} from now on")
