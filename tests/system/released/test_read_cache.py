# SPDX-License-Identifier: Apache-2.0
"""A client that reuses answers and reads ahead, with an embedded replica of the previous release."""

import os
import signal
import subprocess
import sys

from tests.dthreading._client.discovery.conftest import home  # noqa: F401 - a fixture
from tests.dthreading._client.discovery.embedded_programs import program, replicas_in

READER = """
import dthreading
from dthreading._client.calls import runtime
dthreading.configure(namespace="test", lease=600)
stop = dthreading.Event(name="stop")
print(stop.is_set(), flush=True)
input()
while stop.is_set() or not runtime.read_cache().find(stop._proxy_target, "is_set", ()):
    pass
print("reused", flush=True)
input()
print(stop.is_set())
numbers = dthreading.Dict(enumerate(range(200)), name="numbers")
print(sum(numbers[key] for key in numbers))
"""

SETTER = """
import dthreading
dthreading.configure(namespace="test", lease=600)
stop = dthreading.Event(name="stop")
print(stop.is_set(), dthreading.__file__, flush=True)
input()
stop.set()
"""


def test_paused_reader_sees_a_change_under_a_replica_of_the_previous_release(previous_release, request):
    state, pipe = request.getfixturevalue("home"), subprocess.PIPE
    with program(READER) as reader:
        try:
            assert reader.stdout.readline() == "False\n"
            command = [sys.executable, "-c", SETTER]
            with subprocess.Popen(command, cwd=previous_release, stdin=pipe, stdout=pipe, text=True) as setter:
                assert setter.stdout.readline().startswith(f"False {previous_release}")
                print(file=reader.stdin, flush=True)
                assert reader.stdout.readline() == "reused\n"
                reader.send_signal(signal.SIGSTOP)
                os.waitpid(reader.pid, os.WUNTRACED)
                for pid in replicas_in(state):
                    os.kill(pid, signal.SIGKILL)
                setter.communicate("\n")
            assert setter.returncode == 0
            print(file=reader.stdin, flush=True)
            reader.send_signal(signal.SIGCONT)
            assert reader.stdout.readline() == "True\n"
            assert reader.stdout.readline() == f"{sum(range(200))}\n"
        finally:
            reader.kill()
