# SPDX-License-Identifier: Apache-2.0
"""Awkward names in the messages of real commands and programs: they stay text, and advised commands find them."""

import ast
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading._system.advice import is_control
from tests.cluster import Cluster
from tests.command_runner import run
from tests.system.programs import Programs

PROGRAM = """
    name = sys.argv[1]
    lock = threading.Lock(name=f"lock {name}")
    lock.acquire()
    jobs = queue.Queue(name=name, max_deliveries=1)
    jobs.put(1)
    try:
        with jobs.task():
            raise OSError("no database")
    except OSError:
        jobs.shutdown()
    try:
        jobs.put(2)
    except queue.ShutDown as error:
        say(ascii(str(error)))
    told()
"""


@pytest.fixture
def group() -> Iterator[Cluster]:
    with Cluster(1, memory=True) as cluster:
        yield cluster


@pytest.mark.parametrize("name", ["c:\\a\u00a0b", "it's\t\x1b[31m\nforged"], ids=["no-break space", "controls"])
def test_messages_show_name_as_text_and_advise_commands_that_find_it(name: str, group: Cluster, tmp_path: Path) -> None:
    environment = group.client_environment(DTHREADING_NAMESPACE=name, DTHREADING_LEASE="600")

    def said(*words: str) -> str:
        done = run(["-m", "dthreading", *words], environment)
        return done.stdout + done.stderr

    def follow(message: str, subcommand: str) -> str:
        """Runs the advised command in a shell that names no namespace."""
        (line,) = set(re.findall(rf"`(dthreading {subcommand} [^`]*)`", message))
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        variables = group.client_environment(PATH=path)
        return subprocess.run(["sh", "-c", line], env=variables, capture_output=True, text=True, check=True).stdout

    with Programs(environment, tmp_path) as programs:
        shut_down = ast.literal_eval(programs(PROGRAM, name).hears())
        taken = said("lock", "--no-wait", f"lock {name}", "--", "true")
        why, top, refused = said("why", name), said("top", name), said("show", f"lock {name}")
        for message in shut_down, taken, why, top, refused:
            assert not any(map(is_control, message.replace("\n", "")))
            assert "\nforged" not in message
        assert "is held by" in follow(taken, "why")
        assert "is held by" in follow(refused, "why")
        assert "no database" in follow(why, "show")
        assert "no database" in follow(top, "show")
        assert "shut down" in follow(shut_down.replace("dthreading delete", "dthreading why"), "why")  # it is in use
