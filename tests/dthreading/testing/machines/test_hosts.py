# SPDX-License-Identifier: Apache-2.0
"""The hosts of a virtual network, which has no route to any other."""

import signal
import sys

import pytest

from dthreading.testing import NotHere
from dthreading.testing.machines import Network, hosts
from tests.pytest_runs import require_machines

CONNECT = "import socket, sys; socket.create_connection(sys.argv[1:], 60)"


@pytest.fixture
def network():
    require_machines()
    with Network() as made:
        yield made


def test_moved_host_connects_from_its_new_address(network):
    server, client = network.host("server"), network.host("client")
    with server.listen() as listener:
        for address in client.address, "10.77.0.9":
            client.move(address)
            client.run(sys.executable, "-I", "-S", "-c", CONNECT, server.address, str(listener.getsockname()[1]))
            connection, (source, _) = listener.accept()
            connection.close()
            assert source == address


def test_end_kills_programs_of_that_host_only(network):
    one, two = network.host("one"), network.host("two")
    ended, other = one.start("sleep", "3600"), two.start("sleep", "3600")
    one.end()
    assert (ended.returncode, other.poll()) == (-signal.SIGKILL, None)


def test_network_without_tun_device_raises_not_here(monkeypatch, tmp_path):
    monkeypatch.setattr(hosts, "TUN", tmp_path / "none")
    with pytest.raises(NotHere, match="machines in namespaces need"):
        Network()


def connects(client, server, timeout_s):
    with server.listen() as listener:
        program = CONNECT.replace("60", str(timeout_s))
        port = str(listener.getsockname()[1])
        return not client.run(sys.executable, "-I", "-S", "-c", program, server.address, port, check=False).returncode


def test_cut_from_everybody_holds_for_later_hosts_until_mended(network):
    alone, other = network.host("alone"), network.host("other")
    alone.cut()
    other.cut(alone)
    later = network.host("later")
    assert not connects(later, alone, 0.2)
    assert connects(later, other, 60)
    alone.mend()
    assert connects(later, alone, 60)
    assert connects(network.host("last"), alone, 60)


def test_delay_holds_for_later_hosts_until_healed(network):
    network.delay(3600)
    one, two = network.host("one"), network.host("two")
    assert not connects(one, two, 0.2)
    one.cut()
    network.heal()
    assert connects(network.host("last"), one, 60)
