# SPDX-License-Identifier: Apache-2.0
"""Behaviour of macOS and Windows that neither Wine nor `fake_platform` shows, imitated one case at a time."""

import contextlib
import errno
import fcntl
import os
import socket
from pathlib import PureWindowsPath
from types import SimpleNamespace
from unittest import mock

import pytest

from dthreading._client.containers.encoding import decode_key, encode_key
from dthreading._client.naming import private_warnings
from dthreading._client.settings import projects
from dthreading._client.transport import link
from dthreading._system import descriptors, files
from dthreading.testing.groups.replicas import PortableLoopback
from dthreading.wire.classes import data
from dthreading.wire.kinds.containers import identity_of
from replicas.daemon.sockets.streams import Stream
from replicas.storage.disk import Directory


def test_reused_descriptor_is_noticed_where_all_tcp_sockets_have_one_inode(monkeypatch):
    monkeypatch.setattr(link, "IS_LINUX", False)
    monkeypatch.setattr(descriptors, "os_fstat", lambda _: SimpleNamespace(st_dev=0, st_ino=0))
    ours, descriptor = link.open_socket(socket.AF_INET)
    with ours, socket.create_server(("127.0.0.1", 0)) as other:
        ours.connect(other.getsockname())
        assert descriptor.is_ours()
        os.dup2(other.fileno(), ours.fileno())
        assert not descriptor.is_ours()


def test_stream_accepts_reset_socket_that_refuses_options():
    reset, protocol = mock.Mock(family=socket.AF_INET), mock.Mock()
    reset.setsockopt.side_effect = OSError(errno.EINVAL, "Invalid argument")
    stream = Stream(mock.Mock(), reset, protocol)
    protocol.connection_made.assert_called_once_with(stream)


def test_port_of_test_replica_is_reserved_without_binding_it():
    with contextlib.closing(PortableLoopback("r1")) as site:
        host, port = site.address.split(":")
        with socket.socket() as replica, socket.socket(type=socket.SOCK_DGRAM) as other_test:
            replica.bind((host, int(port)))
            with pytest.raises(OSError):
                other_test.bind((host, int(port)))


def test_lookalikes_use_no_file_lock_outside_linux(monkeypatch):
    monkeypatch.setattr(private_warnings, "IS_LINUX", False)
    with mock.patch.object(private_warnings, "os_fcntl") as called:
        assert not private_warnings.announce(globals(), "locks")
    called.assert_not_called()


def test_directory_is_synced_fully_on_macos(tmp_path, monkeypatch):
    monkeypatch.setattr(files, "_FULL_SYNC", 51)
    with contextlib.closing(Directory(tmp_path)) as directory, mock.patch.object(fcntl, "fcntl") as called:
        directory.sync()
    called.assert_called_once_with(mock.ANY, 51)


@pytest.mark.parametrize("code", [errno.ENOTSUP, errno.ENOTTY, errno.EINVAL])
def test_full_sync_falls_back_on_fsync_where_unsupported(monkeypatch, code):
    monkeypatch.setattr(files, "_FULL_SYNC", 51)
    with mock.patch.object(fcntl, "fcntl", side_effect=OSError(code, "")), mock.patch.object(os, "fsync") as fsync:
        files.sync_fully(7)
    fsync.assert_called_once_with(7)


def test_full_sync_that_fails_is_not_retried(monkeypatch):
    monkeypatch.setattr(files, "_FULL_SYNC", 51)
    failure = OSError(errno.EIO, "bad disk")
    with mock.patch.object(fcntl, "fcntl", side_effect=failure), pytest.raises(OSError, match="bad disk"):
        files.sync_fully(7)


def test_equal_windows_paths_are_one_key_that_keeps_its_case():
    key = encode_key(PureWindowsPath("C:/May.csv"))
    assert identity_of(key) == identity_of(encode_key(PureWindowsPath(r"c:\MAY.CSV")))
    assert decode_key(key).name == "May.csv"


def test_path_argument_from_windows_becomes_pure_path():
    assert data._from_text("WindowsPath", r"C:\May.csv") == PureWindowsPath("C:/May.csv")


def test_copy_of_dask_worker_is_recognized_in_windows_path():
    with mock.patch.object(os, "sep", "\\"):
        copied = projects.copied_as(r"C:\Temp\dask-scratch-space\worker-1\shop\store.py")
    assert copied == "shop/store.py"
