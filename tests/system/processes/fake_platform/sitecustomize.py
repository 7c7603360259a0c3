# SPDX-License-Identifier: Apache-2.0
"""Imitates macOS or Windows on Linux: removes at startup the features that the system in PLAYED_SYSTEM lacks."""

import multiprocessing.popen_spawn_posix  # noqa: F401 - the standard library still needs what Linux has
import os
import select
import selectors
import signal
import socket
import stat
import sys
import sysconfig
import time
import types

import psutil  # noqa: F401 - it chooses its implementation at import

ONLY_LINUX = {
    os: "pidfd_open memfd_create O_DIRECT fdatasync posix_fadvise getresuid",
    select: "epoll EPOLLIN EPOLLOUT EPOLLHUP",
    socket: "SO_PEERCRED MSG_NOSIGNAL MSG_MORE TCP_INFO TCP_KEEPIDLE",
    time: "CLOCK_BOOTTIME",
}
ONLY_POSIX = {
    os: "fork register_at_fork getuid geteuid fchmod fchown killpg set_blocking O_CLOEXEC O_DIRECTORY O_NOFOLLOW",
    select: "poll POLLIN POLLOUT POLLERR POLLHUP POLLNVAL",
    signal: "pthread_kill SIGHUP SIGQUIT SIGKILL SIGUSR1 SIGUSR2 SIGPIPE SIGSTOP SIGCONT",
    socket: "AF_UNIX",
    time: "clock_gettime CLOCK_MONOTONIC",
}


def take_away(lacking):
    for module, names in lacking.items():
        for name in names.split():
            vars(module).pop(name, None)


def play_windows():
    """Imitate Windows: sockets are not files, only sockets can be waited for, and all files look world-accessible."""
    fstat, choose, pair = os.fstat, select.select, socket.socketpair

    def is_socket(number):
        return stat.S_ISSOCK(fstat(number).st_mode)

    def status_of_file(number):
        if is_socket(number):
            raise OSError("a socket is no file descriptor")
        mode, *rest = fstat(number)
        return os.stat_result((mode | 0o666, *rest))

    def choose_among_sockets(reading, writing, failing, timeout=None):
        if not all(map(is_socket, [*reading, *writing, *failing])):
            raise SystemError("select takes sockets alone")  # not OSError, which would look like a closed socket
        return choose(reading, writing, failing, timeout)

    os.fstat, select.select = status_of_file, choose_among_sockets
    select.__spec__ = None  # or the client would load the real module again
    socket.socketpair = lambda family=socket.AF_UNIX: pair(family)
    sys.modules["fcntl"] = None
    take_away(ONLY_POSIX)


def refuse_proc(path):
    """Raises if our packages ask for a path in /proc. psutil and the tests may."""
    if not str(path).startswith("/proc"):
        return
    frame = sys._getframe()
    while frame := frame.f_back:
        package, _, _ = frame.f_globals.get("__name__", "").partition(".")
        if package in {"psutil", "tests"}:
            return
        if package in {"dthreading", "replicas"}:
            raise FileNotFoundError(2, "No such file or directory", path)


def hide_proc():
    def audit(event, arguments):
        if event in {"open", "os.listdir", "os.scandir"}:
            refuse_proc(arguments[0])

    def guarded(function):
        def call(path, **options):
            refuse_proc(path)
            return function(path, **options)

        return call

    sys.addaudithook(audit)
    os.stat, os.lstat, os.readlink = map(guarded, (os.stat, os.lstat, os.readlink))


def play_macos():
    sysconfig.get_config_vars()  # the name of their module depends on the platform
    sys.modules["_scproxy"] = types.SimpleNamespace(_get_proxy_settings=dict, _get_proxies=dict)  # for urllib
    selectors.DefaultSelector = selectors.PollSelector
    sys.platform = "darwin"


take_away(ONLY_LINUX)
hide_proc()
if os.environ.get("PLAYED_SYSTEM") == "Windows":
    play_windows()  # `sys.platform` is unchanged, or the standard library would import Windows-only modules
else:
    play_macos()
