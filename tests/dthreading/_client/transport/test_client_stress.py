# SPDX-License-Identifier: Apache-2.0
"""Stress test in one process: timed and untimed calls, signal handlers that call or raise, disconnects, forks.

No call may hang or get another call's reply, and no lock may stay held.
"""

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest
from client_fake import Fake

from tests.scale import SCALE

ROOT = Path(__file__).resolve().parents[4]

SECONDS = 2 * SCALE

PROGRAM = """
import faulthandler, gc, itertools, os, random, signal, sys, threading, time, warnings
from dthreading._client.transport import runtime
from dthreading.errors import *
from dthreading._client.session.calls import ACQUIRE, CHANGE, GET, PUT, READ, RELEASE, WAIT_EVENT, Target
from dthreading.wire.messages import Lifetime

warnings.simplefilter("ignore", DeprecationWarning)
seconds, seed, threads = float(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3])
faulthandler.dump_traceback_later(seconds + 40, exit=True)
end = time.monotonic() + seconds
rng = random.Random(seed)
counts = {}

class Interrupted(Exception): pass

def target(name): return Target("test", name, "Lock", (), Lifetime.NAMED)
mine, jobs = target("mine"), target("jobs")

def count(what): counts[what] = counts.get(what, 0) + 1

def one(rng, number, lock):
    client = runtime.client()
    kind = rng.random()
    if kind < 0.6:
        assert client.call(jobs, "echo", (number,), READ).value == (number,), "another call's answer"
        count("echo")
    elif kind < 0.8:
        pair(client, lock, rng.choice((0.001, 0.01, 5, 5)))
    elif kind < 0.9:
        answer = client.call(jobs, "wait", (), WAIT_EVENT, rng.uniform(0, 0.08))
        count("timed out")
    else:
        client.call(jobs, "echo", (b"x" * rng.randrange(60_000), number), READ)
        count("large")

def pair(client, lock, timeout):
    # An interrupt ends the acquire, or comes between the two calls, or ends the release: there is one at most.
    answer = None
    try:
        answer = client.call(lock, "acquire", (True, 1), ACQUIRE, timeout)
    finally:
        if answer is not None and answer.value is not False:
            try:
                client.call(lock, "release", (answer.value,), RELEASE)
            except Interrupted:
                try:
                    client.call(lock, "release", (answer.value,), RELEASE)
                except RuntimeError:
                    pass  # it was done
                raise
            count("pair")

def tell_then_call(number, iteration):
    client = runtime.client()
    if client.send_one_way(jobs, "first", (number, iteration), CHANGE, client.session):
        count("gone on")
        client.call(jobs, "then", (number, iteration), READ)

def work(number):
    rng = random.Random(seed * 1000 + number)
    lock = target(f"lock {number}")
    for iteration in itertools.count():
        if time.monotonic() >= end:
            break
        one(rng, rng.random(), lock)
        tell_then_call(number, iteration)
        if rng.random() < 0.05:
            time.sleep(rng.uniform(0, 0.15))

def handle(*_):
    kind = rng.random()
    if kind < 0.3:
        count("raised")
        raise Interrupted
    if kind < 0.7:
        number = rng.random()
        assert runtime.client().call(jobs, "echo", (number,), READ).value == (number,)
        count("nested")

class Cycle:
    def __init__(self): self.me = self
    def __del__(self, call=runtime.client, read=READ):
        number = rng.random()
        assert call().call(jobs, "echo", (number,), read).value == (number,)
        count("finalized")

workers = [threading.Thread(target=work, args=(number,), daemon=True) for number in range(threads)]
for worker in workers: worker.start()
signal.signal(signal.SIGALRM, handle)
lock = target("main")
while time.monotonic() < end:
    try:
        signal.setitimer(signal.ITIMER_REAL, rng.uniform(0.0001, 0.01))
        one(rng, rng.random(), lock)
        if rng.random() < 0.01: Cycle()
        signal.setitimer(signal.ITIMER_REAL, 0)
        if rng.random() < 0.01:
            child = os.fork()
            if child == 0:
                signal.alarm(30)
                signal.signal(signal.SIGALRM, signal.SIG_DFL)
                os._exit(0 if runtime.client().call(jobs, "echo", (7,), READ).value == (7,) else 1)
            assert os.waitpid(child, 0)[1] == 0, "a child failed"
            count("forked")
    except Interrupted:
        signal.setitimer(signal.ITIMER_REAL, 0)
signal.signal(signal.SIGALRM, signal.SIG_IGN)
for worker in workers:
    worker.join(30)
    assert not worker.is_alive(), "somebody waits for ever"
client = runtime.client()
for name in ("main", *(f"lock {number}" for number in range(threads))):
    answer = client.call(target(name), "acquire", (True, 1), ACQUIRE, 10)
    assert answer.value, f"a ghost holds {name}"
print("calm", counts, flush=True)
"""


@pytest.mark.parametrize("threads", [0, 1, 3])
def test_calls_survive_signals_disconnects_and_forks(
    fake: Fake, secret_file: Path, tmp_path: Path, threads: int
) -> None:
    seed = SCALE  # a longer run also makes other choices
    script = tmp_path / "storm.py"
    script.write_text(PROGRAM)
    environment = {
        **os.environ,
        "DTHREADING_SERVERS": fake.address,
        "DTHREADING_SECRET_FILE": str(secret_file),
        "DTHREADING_NAMESPACE": "test",
        "PYTHONPATH": str(ROOT),
    }
    program = subprocess.Popen(
        [sys.executable, str(script), str(SECONDS), str(seed), str(threads)],
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    try:
        cut_at = time.monotonic() + 0.3
        while program.poll() is None:
            time.sleep(0.01)
            if time.monotonic() >= cut_at:
                fake.cut()
                cut_at += 0.3
    finally:
        program.kill()
        output, errors = program.communicate()
    assert output.startswith("calm"), f"seed {seed}\n{output}\n{errors[:4000]}"
    assert "AssertionError" not in errors, f"seed {seed}\n{errors[:4000]}"
    done = {(call.operation, call.arguments): place for place, call in enumerate(fake.state.applied)}
    for (operation, iteration), place in done.items():
        assert operation != "then" or done["first", iteration] < place, f"seed {seed}: {iteration} was overtaken"
    assert ("gone on" in output) == (threads > 0)
