# SPDX-License-Identifier: Apache-2.0
"""The history checker's verdict on reads that clients reuse, while the embedded replica is killed and restarted."""

import contextlib
import os
import signal
import subprocess
import sys

import pytest

from dthreading._client.discovery import embedded
from dthreading.testing.history import History
from tests.dthreading._client.discovery.conftest import home  # noqa: F401 - a fixture
from tests.dthreading._client.discovery.embedded_programs import ROOT, program, replicas_in

# For each line of its input it makes some calls, and prints how many took no round trip.
CLIENT = """
import itertools, os, random, sys
import dthreading
from dthreading._client.transport.read_cache import ReadCache
from dthreading.testing.history import History

def find(*arguments, find=ReadCache.find):
    answers.append(find(*arguments))
    return answers[-1]

ReadCache.find = find
dthreading.configure(namespace="test", lease=600)
history, rng, values = History(str(os.getpid())), random.Random({seed}), itertools.count({seed} * 1000)
stop = history.watch(dthreading.Event(name="stop"), made_with=())
data = history.watch(dthreading.Dict(name="data"), made_with=())
for line in sys.stdin:
    answers = []
    for _ in range(40):
        data.get("a"), stop.is_set(), len(data)
        if rng.random() < 0.2:
            data[rng.choice("aab")] = next(values)
            rng.choice((stop.set, stop.clear))()
    data.get("a")
    print(len(answers) - answers.count(None), flush=True)
print(history.to_json())
"""

MUTATED_REPLICA = """
from tests.faults.mutants import catalogue, import_hook
import_hook.install_mutant(catalogue.load()["change-is-counted-too-late"])
from replicas.cli import main
main()
"""


@pytest.fixture
def clients(request):
    request.getfixturevalue("home")
    with contextlib.ExitStack() as stack:
        processes = [stack.enter_context(program(CLIENT.format(seed=seed))) for seed in range(3)]
        yield processes
        for process in processes:
            process.kill()


def begin_round(clients):
    for client in clients:
        print(file=client.stdin, flush=True)


def end_round(clients):
    """Returns the number of reused reads."""
    return sum(int(client.stdout.readline() or client.stderr.read()) for client in clients)


def history_of(clients):
    return History.merged(History.from_json(client.communicate()[0]) for client in clients)


def test_reused_reads_are_linearizable_while_the_replica_is_killed(clients, request):
    """One client is paused during each restart, and reads before its service thread can know of it."""
    begin_round(clients)
    assert end_round(clients)
    for paused in clients:
        others = [client for client in clients if client is not paused]
        begin_round(others)
        begin_round([paused])
        end_round([paused])
        paused.send_signal(signal.SIGSTOP)
        for pid in replicas_in(request.getfixturevalue("home")):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        end_round(others)
        begin_round(clients)
        assert end_round(others)
        paused.send_signal(signal.SIGCONT)
        assert end_round([paused])
    history_of(clients).check()


def test_checker_catches_a_replica_that_counts_too_late(clients):
    folder = embedded._find_directory()
    embedded.ensure_private_folder(folder)
    command = [sys.executable, "-c", MUTATED_REPLICA, "--embedded", folder, "--idle-exit", "600"]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE) as replica:
        try:
            assert replica.stdout.readline()
            begin_round(clients)
            end_round(clients)
            history = history_of(clients)
        finally:
            replica.kill()
    with pytest.raises(AssertionError, match="no order"):
        history.check()
