# SPDX-License-Identifier: Apache-2.0
"""What the client detects of its platform. Whole programs on other platforms are in tests/system/processes."""

import runpy
import sys
import time

from dthreading._system import platforms


def test_windows_is_not_posix_and_limits_lock_waits(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "win32")
        patch.setitem(sys.modules, "fcntl", None)
        found = runpy.run_path(platforms.__file__)
    assert not any(found[name] for name in ("IS_POSIX", "IS_LINUX", "SO_COOKIE", "SO_NOSIGPIPE"))
    assert found["LOCK_WAIT_S"] > 0


def test_macos_uses_monotonic_clock_and_socket_option_against_sigpipe(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        patch.delattr(time, "CLOCK_BOOTTIME", raising=False)
        found = runpy.run_path(platforms.__file__)
    assert (found["IS_POSIX"], found["IS_LINUX"], found["SO_COOKIE"]) == (True, False, 0)
    assert found["BOOTTIME_CLOCK"] == time.CLOCK_MONOTONIC
    assert found["SO_NOSIGPIPE"]
