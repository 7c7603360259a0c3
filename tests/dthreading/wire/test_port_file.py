# SPDX-License-Identifier: Apache-2.0
"""The file that names the embedded group's port outside Linux."""

import os

import pytest

from dthreading.wire.sockets import read_port, write_port


def test_port_is_read_only_from_complete_file(tmp_path):
    path = tmp_path / "socket"
    write_port(str(path), 1234)
    assert read_port(str(path)) == 1234
    whole = path.read_bytes()
    for length in range(len(whole)):
        path.write_bytes(whole[:length])
        with pytest.raises(ConnectionRefusedError):
            read_port(str(path))


@pytest.mark.parametrize("text", ["1234 {pid}.2", "\xff\0 x", "1234 99999999999999999999.1"])
def test_reused_pid_and_damaged_file_are_refused(tmp_path, text):
    (tmp_path / "socket").write_bytes(text.format(pid=os.getpid()).encode())
    with pytest.raises(ConnectionRefusedError):
        read_port(str(tmp_path / "socket"))
