# SPDX-License-Identifier: Apache-2.0
"""What the executor's tests submit. Workers import this module, so it imports little."""

import os
import re
import subprocess
import sys
import threading
import time
from pathlib import Path


def wait_for(path):
    while not Path(path).exists():
        time.sleep(0.01)


def sleep_until_exists(path, seconds):
    """In place of `time.sleep`: any time but 0 lasts until the file exists."""
    if seconds:
        wait_for(path)


def hold_folder(path):
    path.mkdir()
    wait_for(path / "end")


def held(label):
    """Say that the call has started, and return when a file with that name exists."""
    os.write(1, f"started {label}\n".encode())
    wait_for(label)
    return label


def hang(path):
    keep_gil(start_subprocess(path))


def start_subprocess(path):
    """Write the ids of this process and of a subprocess into the file."""
    child = subprocess.Popen(["sleep", "600"])
    Path(path).write_text(f"{os.getpid()} {child.pid}")
    return child


def keep_gil(*_):
    """Keep it for hours."""
    re.match("(a+)+$", "a" * 38 + "b")


def die(path, times):
    with path.open("a") as file:
        file.write("x")
    if len(path.read_text()) <= times:
        os._exit(7)
    return "survived"


def die_and_leave_child():
    if os.fork() == 0:
        time.sleep(600)
    os._exit(7)


def fork_child_that_exits():
    if (child := os.fork()) == 0:
        sys.exit()
    os.waitpid(child, 0)
    return "parent"


def make_lock():
    return threading.Lock()


def raise_with_lock():
    raise ValueError("no luck", threading.Lock())


class LoadedBy:
    """Unpickling it calls the function."""

    def __init__(self, function, *arguments):
        self.reduced = function, arguments

    def __reduce__(self):
        return self.reduced


class Table:
    """A large object that counts how often it is pickled, and how often each copy is called."""

    pickled = 0

    def __init__(self, size=300_000):
        self.padding, self.rows, self.calls = bytes(size), [[], []], 0

    def __getstate__(self):
        Table.pickled += 1
        return vars(self)

    def __call__(self, row):
        self.calls += 1
        return row is self.rows[1], self.calls


def who(*_):
    """Return the label of the program or command whose worker this is."""
    return os.environ["WHO"]


def logged(path, label, outcome):
    """Append the label to the file, and return the outcome, or raise it."""
    with path.open("a") as file:
        print(label, file=file)
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome


def run_script(script, folder):
    subprocess.run(["sh", "-c", script], cwd=folder, check=True, process_group=0)
