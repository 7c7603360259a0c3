# SPDX-License-Identifier: Apache-2.0
"""The commands, groups of servers, the pytest plugin and the demo."""

import contextlib
import os
import socket
import subprocess
import sys

import psutil
import pytest

from dthreading._system.advice import shell_line
from dthreading.testing.groups.replicas import PortableLoopback
from tests.system.laptops.laptop import ROOT, TIMEOUT_S, is_running, kill
from tests.system.programs import until


def test_commands_show_and_change_objects(laptop):
    laptop.hold("\u043a\u043b\u044e\u0447")
    laptop.run("dthreading.queue.Queue(name='jobs').put('first job')")
    assert r"\u043a\u043b\u044e\u0447" in laptop.command("locks", PYTHONIOENCODING="cp1252").finish()
    assert "first job" in laptop.command("show", "jobs").finish()
    for words in ("status", "sessions", "why jobs", "top", "config", "backup saved", "purge jobs"):
        assert laptop.command(*words.split()).finish()
    assert laptop.run("print(dthreading.queue.Queue(name='jobs').qsize())") == "0"
    laptop.start("-m", "replicas.cli", "--restore", "saved", "--data-dir", "restored", "--yes").finish()


def test_lock_command_holds_lock_and_returns_exit_code(laptop):
    program = laptop.write("print(dthreading.Lock(name='deploy').locked())\nsys.exit(3)")
    assert laptop.command("lock", "--local", "deploy", "--", sys.executable, program).finish(3) == "True"
    laptop.command("lock", "--local", "deploy", "--", "no-such-program").finish(127)


def test_why_that_a_local_lock_advises_works_in_a_shell_that_names_servers(laptop):
    laptop.hold("deploy")
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        servers = {"DTHREADING_SERVERS": f"127.0.0.1:{unused.getsockname()[1]}"}
        refusal = laptop.command("lock", "--local", "--no-wait", "deploy", "--", "true", **servers).finish(75)
        line = f"{shell_line(sys.executable)} -m {refusal.split('`')[1]}"
        shown = subprocess.check_output(line, shell=True, env=laptop.environment | servers, timeout=TIMEOUT_S)
    assert b"is held by" in shown


@pytest.mark.parametrize("cause", ["killed", "released"])
def test_lock_command_ends_descendants_with_lock(laptop, cause):
    sleeper = laptop.write("print(os.getpid(), 'running')\ntime.sleep(600)")
    parent = laptop.write("import subprocess\nsubprocess.run([sys.executable, sys.argv[1]], stdout=sys.stdout)")
    command = laptop.command("lock", "--local", "deploy", "--", sys.executable, parent, sleeper)
    command.wait_for("running")
    descendant = psutil.Process(int(command.output.removesuffix("running")))
    try:
        if cause == "killed":
            command.kill()
        else:
            laptop.command("release", "deploy", "--force").finish()
            command.finish(70)
        until(lambda: not is_running(descendant))
    finally:
        kill(descendant)


@pytest.mark.parametrize(
    "words", ["install", "uninstall", "--domain group.test", "--route53 group.test", "--database postgresql:///none"]
)
def test_server_refuses_in_one_line_what_needs_linux(laptop, words):
    # If --route53 were accepted, boto3 would ask the network for credentials.
    server = laptop.start("-m", "replicas.cli", *words.split(), AWS_EC2_METADATA_DISABLED="true")
    (line,) = server.finish(2).splitlines()
    assert "needs Linux" in line


def test_second_server_is_refused_same_port_and_same_directory(laptop):
    with contextlib.closing(PortableLoopback("r1")) as site:
        server = ("-m", "replicas.cli", "--listen", site.address, "--data-dir")
        laptop.start(*server, "first").wait_for(site.address)
        assert "another process listens" in laptop.start(*server, "second").finish(2)
        laptop.start(*server, "first").wait_for("in use by another process (pid")


@pytest.mark.parametrize("options", ["", "-p xdist -n 1"])
def test_pytest_plugin_kills_pauses_and_stops_replicas(laptop, options):
    source = """
        def test_faults(dthreading_group):
            group, data = dthreading_group, dthreading.Dict(name="data")
            data["key"] = 1
            first = group.wait_until_ready()
            group.kill(first)
            assert data["key"] == 1
            group.start(first)
            second = group.wait_until_ready()
            group.pause(second)
            assert group.wait_until_ready() is not second
            group.resume(second)
            assert group.stop(second) == [0]
    """
    tests = laptop.write(source, "test_faults.py")
    run = laptop.start("-m", "pytest", tests, "-p", "pytest_dthreading", "--dthreading=3", *options.split())
    assert "1 passed" in run.finish()


def test_simulated_machines_are_skipped_with_reason(laptop):
    tests = laptop.write("def test_nothing():\n    pass", "test_machines.py")
    run = laptop.start("-m", "pytest", tests, "-rs", "-p", "pytest_dthreading", "-p", "xdist", "--machines=2")
    run.wait_for(" Linux")
    run.wait_for("1 skipped")


def test_demo_succeeds(laptop):
    demo = laptop.start(str(ROOT / "examples/demo.py"))
    assert "Traceback" not in demo.finish(timeout_s=3 * TIMEOUT_S)  # it runs its program three times


@pytest.mark.parametrize("name", ["my jobs", 'say "hi"', 'a"&b', "D:\\", 'a\\"b', "it's", ""])
def test_advised_word_passes_through_the_shell_unchanged(laptop, name):
    line = shell_line(sys.executable, laptop.write("print(sys.argv[1:])"), name, "--namespace", "shop")
    shown = subprocess.run(line, shell=True, env=laptop.environment, timeout=TIMEOUT_S, check=True, capture_output=True)
    assert shown.stdout.decode().strip() == str([name, "--namespace", "shop"])


def test_lock_command_ends_its_lines_as_the_system_does(laptop):
    command = [sys.executable, "-m", "dthreading", "lock", "--local", "deploy", "--", "no-such-program"]
    shown = subprocess.run(command, env=laptop.environment, timeout=TIMEOUT_S, check=False, capture_output=True)
    assert shown.stderr.endswith(os.linesep.encode())


@pytest.mark.skipif(sys.platform != "win32", reason="concerns Windows")
def test_lock_command_writes_any_letter_to_a_console(laptop):
    screen = laptop.write("""
        import ctypes, msvcrt, subprocess
        console = os.open("CONOUT$", os.O_RDWR)
        subprocess.run([sys.executable, "-m", "dthreading", "lock", "--local", "x", "--", sys.argv[1]], stderr=console)
        handle, text = ctypes.c_void_p(msvcrt.get_osfhandle(console)), ctypes.create_unicode_buffer(2000)
        ctypes.windll.kernel32.ReadConsoleOutputCharacterW(handle, text, 1999, 0, ctypes.byref(ctypes.c_ulong()))
        sys.stdout.buffer.write(text.value.encode())
    """)
    missing = "pr\u00fcfen-\u0436"
    options = {"env": laptop.environment, "creationflags": subprocess.CREATE_NO_WINDOW, "timeout": TIMEOUT_S}
    shown = subprocess.run([sys.executable, screen, missing], input=b"", capture_output=True, check=True, **options)
    assert missing in shown.stdout.decode()
