# SPDX-License-Identifier: Apache-2.0
"""The image and deploy/compose.yaml, run by Docker or Podman.

A build needs an engine and a registry, so only `make test-image` runs this file. pytest does not collect its name.
"""

import json
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading.wire.auth.keys import make_keys
from tests.cluster import ROOT
from tests.system.programs import until

pytestmark = pytest.mark.timeout(1800)  # the first test includes the build

IMAGE = "localhost/dthreading:test"
WORKER = "example-worker"
JOBS = "from dthreading.queue import Queue; jobs = Queue(name='jobs')"

GRACE = ("--timeout", "60")
"""Without this option, Podman 4 kills containers at once."""

SLOW_WORKER = """
import os, signal, time, worker

def work(job):
    print("working on", job, flush=True)
    os.read(signalled, 1)
    time.sleep(5)  # a replica that was stopped at the same time exits meanwhile
    print("finished", job, flush=True)

signalled, waking = os.pipe()
os.set_blocking(waking, False)
signal.set_wakeup_fd(waking)
worker.work = work
worker.main()
"""


def output_of(*words: str | Path, stdin: bytes = b"") -> bytes:
    return subprocess.check_output(words, input=stdin)


def succeeds(*words: str) -> bool:
    return bool(shutil.which(words[0])) and subprocess.run(words, capture_output=True, check=False).returncode == 0


def find_engine() -> str:
    # Docker's client may be connected to Podman.
    if succeeds("docker", "version") and b"Podman" not in output_of("docker", "version"):
        return "docker"
    if succeeds("podman", "info"):
        return "podman"
    pytest.exit("there is no container engine: start Docker, or install Podman", returncode=1)


def find_compose(engine: str) -> tuple[str, ...]:
    for command in (engine, "compose"), ("docker-compose",):
        if succeeds(*command, "ls"):
            return command
    pytest.exit(f"Docker Compose is missing, or cannot reach {engine}: install it, or set DOCKER_HOST", returncode=1)


class Compose:
    """A project of the shipped Compose file, with the image that was built and a secret of its own."""

    def __init__(self, engine: str, folder: Path) -> None:
        self.engine = engine
        self._secret = folder / "secret"
        self._overrides = folder / "overrides.json"
        files = ("--file", ROOT / "deploy" / "compose.yaml", "--file", self._overrides)
        self._command = (*find_compose(engine), "--project-name", f"dthreading-{secrets.token_hex(4)}", *files)
        make_keys(self._secret)
        self._secret.chmod(0o640)
        as_root = ("run", "--rm", "--user=0", f"--volume={self._secret}:/secret:z")
        output_of(engine, *as_root, "--entrypoint=chown", IMAGE, "1000:0", "/secret")
        self.configure("locks")

    def __call__(self, *words: str, stdin: bytes = b"") -> bytes:
        return output_of(*self._command, "--profile", "example", *words, stdin=stdin)

    def configure(self, service: str, **settings: object) -> None:
        """Overrides settings of one service."""
        services = {"locks": {"image": IMAGE}, WORKER: {"image": IMAGE}, service: {"image": IMAGE, **settings}}
        secret = {"dthreading": {"file": str(self._secret)}}
        self._overrides.write_text(json.dumps({"services": services, "secrets": secret}))

    def up(self) -> None:
        """Starts the services that need no profile, which must be the replica alone, and waits until it is healthy."""
        output_of(*self._command, "up", "--detach", "--no-build")
        (replica,) = self("ps", "--quiet").decode().split()
        until(lambda: self._is_healthy(replica))

    def start_worker(self, logs: bytes) -> None:
        self("up", "--detach", "--no-build", "--no-recreate")
        until(lambda: logs in self("logs", WORKER))

    def evaluate(self, expression: str) -> str:
        return self("exec", "-T", "locks", "python", "-c", f"{JOBS}; print({expression})").decode().strip()

    def _is_healthy(self, container: str) -> bool:
        if self.engine == "podman":  # it leaves the schedule of health checks to systemd, which may be missing
            return succeeds("podman", "healthcheck", "run", container)
        return output_of("docker", "inspect", "--format={{.State.Health.Status}}", container).strip() == b"healthy"


@pytest.fixture(scope="module")
def engine() -> str:
    """The engine's command, once it has built the image."""
    found = find_engine()
    subprocess.run([found, "build", "--tag", IMAGE, ROOT], check=True)
    return found


@pytest.fixture
def compose(engine: str, tmp_path: Path) -> Iterator[Compose]:
    project = Compose(engine, tmp_path)
    yield project
    project("down", "--volumes", "--timeout", "0")


def test_job_survives_down_and_up(compose: Compose) -> None:
    compose.up()
    compose.evaluate("jobs.put('invoice')")
    compose("down", *GRACE)
    compose.up()
    assert compose.evaluate("jobs.peek(10)") == "['invoice']"
    compose.start_worker(logs=b"finished invoice")


def test_stop_does_not_deliver_finished_job_again(compose: Compose) -> None:
    compose.configure(WORKER, entrypoint=["python", "-c", SLOW_WORKER], working_dir="/app")
    compose.up()
    compose.evaluate("jobs.put('invoice')")
    compose.start_worker(logs=b"working on invoice")
    compose("stop", *GRACE)
    assert b"finished invoice" in compose("logs", WORKER)
    compose.up()
    assert compose.evaluate("jobs.unfinished_tasks") == "0"


def test_backup_is_restored_into_new_volume_through_pipes(compose: Compose) -> None:
    compose.up()
    compose.evaluate("jobs.put('invoice')")
    backup = compose("exec", "-T", "locks", "dthreading", "backup", "-")
    compose("down", "--volumes", *GRACE)
    compose("run", "--rm", "-T", "locks", "--restore=-", "--advertise=locks:7450", "--data-dir=replica", stdin=backup)
    compose.up()
    assert compose.evaluate("jobs.peek(10)") == "['invoice']"


def test_replica_runs_as_any_user_of_group_0(compose: Compose) -> None:
    compose.configure("locks", user="54321:0")
    compose.up()
    compose.evaluate("jobs.put('invoice')")
    assert compose("exec", "-T", "locks", "stat", "--format=%u", "replica") == b"54321\n"


def test_modules_of_server_are_compiled(engine: str) -> None:
    program = """
import os, sys, replicas.daemon.server
cached = [getattr(module, "__cached__", None) for module in list(sys.modules.values())]
print([path for path in cached if path and not os.path.exists(path)])
"""
    assert output_of(engine, "run", "--rm", "--entrypoint=python", IMAGE, "-B", "-c", program) == b"[]\n"
