# SPDX-License-Identifier: Apache-2.0
"""The `dthreading` command end to end: exit codes, what all subcommands share, and their output for one busy group."""

import argparse
import datetime as dt
import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from dthreading.commands import cli
from dthreading.wire.auth.keys import make_keys
from dthreading.wire.messages import Call, Reply, Status
from tests.cluster import Cluster
from tests.command_runner import TIMEOUT_S, run
from tests.dthreading.commands.harness import ask


@pytest.fixture(scope="module")
def busy() -> Iterator[Cluster]:
    """A group of three where one client holds a lock and another waits for it."""
    with Cluster(3) as cluster, cluster.client() as holder, cluster.client() as waiter:
        holder.open(600_000, label="holder.py on here, pid 1")
        holder.call(holder.attach("Lock", "orders"), "acquire", True, 1)
        holder.call(holder.attach("Queue", "work", 0, False), "put", True, b"x", None)
        waiter.open(600_000, label="waiter\x1b[31m.py")
        waiter.say(Call(waiter.session, 0, 1, waiter.attach("Lock", "orders"), "acquire", (True, 1), True))
        assert waiter.expect(Reply).status == Status.PARKED
        yield cluster


def test_status_prints_one_row_per_replica(busy: Cluster) -> None:
    result = ask(busy, "status")
    assert result.returncode == 0, result.stderr
    header, *rows = result.stdout.splitlines()
    assert header.split()[:4] == ["REPLICA", "ADDRESS", "GROUP", "ROLE"]
    assert [row.split()[1] for row in rows] == [node.address for node in busy.nodes]
    assert sorted(row.split()[3] for row in rows) == ["follower", "follower", "leader"]


def test_locks_shows_holders_and_waiters_in_order(busy: Cluster) -> None:
    result = ask(busy, "locks", "orders")
    assert result.returncode == 0, result.stderr
    _, held, waiting = result.stdout.splitlines()
    assert held.split()[:3] == ["Lock", "orders", "test"]
    assert held.split()[3:5] == ["held,", "fence"]
    assert "holder.py on here, pid 1 (session " in held
    assert waiting.strip().startswith(r"1. waiter\x1b[31m.py (session "), "a label cannot move the cursor"
    assert "work" not in result.stdout


def test_locks_as_json(busy: Cluster) -> None:
    objects = json.loads(ask(busy, "locks", "--json").stdout)["objects"]
    lock = next(known for known in objects if known["name"] == "orders")
    assert [waiter["label"] for waiter in lock["waiters"]] == ["waiter\x1b[31m.py"]
    assert {known["kind"] for known in objects} == {"Lock", "Queue"}


def test_replica_without_leader_is_reported(tmp_path: Path) -> None:
    """It answers, but nothing can be decided, so the group must not look healthy."""
    with Cluster(3, memory=False) as cluster:
        survivor, *others = cluster.nodes
        cluster.until(lambda: survivor.ask("status")["applied"])
        for node in others:
            node.kill()
        cluster.until(lambda: survivor.ask("status")["leader"] is None)
        result = ask(cluster, "status")
        assert result.returncode == 1
        assert f"{survivor.address} hears no leader" in result.stderr
        for command in ("locks", "sessions"):
            result = ask(cluster, command)
            assert result.returncode == 0
            assert f"{survivor.address} hears no leader: this is the last state that it knew" in result.stderr
        result = ask(cluster, "backup", str(tmp_path / "backup"))
        assert result.returncode == 1
        assert f"may lack the latest changes: no leader has confirmed that {survivor.address} has them" in result.stderr
        assert f": {(tmp_path / 'backup').stat().st_size} bytes" in result.stdout, "the file is kept"


def test_unreachable_group_and_bad_usage_exit_nonzero(busy: Cluster, tmp_path: Path) -> None:
    result = ask(busy, "locks", "--servers", f"unix:{tmp_path}/none")
    assert result.returncode == 1
    assert "no replica answered" in result.stderr
    assert f"unix:{tmp_path}/none did not answer: " in result.stderr, "the reason is what one wants to know"
    assert run(["-m", "dthreading.commands", "locks", "--servers", "127.0.0.1:x"], {}).returncode == 2
    assert run(["-m", "dthreading.commands"], {}).returncode == 2


def start_in_shell(script: str, words: str, cluster: Cluster, **options: object) -> subprocess.Popen[bytes]:
    """Starts a shell script in which "$@" is the subcommand."""
    command = ["sh", "-c", script, "sh", sys.executable, "-m", "dthreading", *words.split()]
    environment = cluster.client_environment(DTHREADING_NAMESPACE="test", PYTHONUNBUFFERED="")
    return subprocess.Popen(command, env=environment, **options)


@pytest.mark.parametrize(
    ("words", "redirection", "code"),
    [
        ("lock --no-wait orders -- true", "2>/dev/full", 75),
        ("lock --no-wait orders -- true", "2>&-", 75),
        ("lock free -- missing-\udcff", "2>&-", 127),  # the message has a byte that is not UTF-8
        ("stauts", "2>/dev/full", 2),
        ("up missing.toml", "2>/dev/full", 2),
    ],
)
def test_unwritable_stderr_changes_neither_exit_code_nor_stdout(
    words: str, redirection: str, code: int, busy: Cluster
) -> None:
    with start_in_shell(f'exec "$@" {redirection}', words, busy, stdout=subprocess.PIPE) as process:
        assert process.communicate(timeout=TIMEOUT_S)[0] == b""
    assert process.returncode == code


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_failed_status_has_exit_code_1_although_its_reader_has_gone(unbuffered: str, busy: Cluster) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    script = f'PYTHONUNBUFFERED={unbuffered} "$@" 2>&1'
    with os.fdopen(writer, "w") as pipe:
        assert start_in_shell(script, "status --servers unix:/none", busy, stdout=pipe).wait(TIMEOUT_S) == 1


def test_ignored_sigchld_does_not_hide_a_failed_recovery(busy: Cluster, tmp_path: Path) -> None:
    words = f"recover-unsafe {tmp_path}/missing {tmp_path}/new --listen unix:/new"
    assert start_in_shell('exec env --ignore-signal=CHLD "$@"', words, busy).wait(TIMEOUT_S) == 2


def test_worker_with_a_full_log_runs_calls_and_exits_with_0(busy: Cluster) -> None:
    with start_in_shell('exec "$@" >/dev/full 2>&1', "worker full", busy) as worker:
        try:
            program = "from dthreading.futures import Executor\nwith Executor(0, name='full') as pool:\n"
            program += "    print(pool.submit(abs, -1).result())"
            assert run(["-c", program], busy.client_environment(DTHREADING_NAMESPACE="test")).stdout == "1\n"
        finally:
            worker.terminate()
    assert worker.returncode == 0


@pytest.mark.parametrize(("name", "code"), [("SIGTERM", -15), ("SIGHUP", -1)])
def test_backup_that_a_signal_ends_leaves_no_file(name: str, code: int, busy: Cluster, tmp_path: Path) -> None:
    program = f"""
import signal
from dthreading._system import files as private_files
from dthreading.commands import cli
signal.signal(signal.{name}, signal.SIG_DFL)  # the tests may run under nohup
private_files.sync_fully = lambda _: signal.raise_signal(signal.{name})
cli.main()
"""
    assert run(["-c", program, "backup", str(tmp_path / "saved")], busy.client_environment()).returncode == code
    assert not list(tmp_path.iterdir())


def test_idle_embedded_group_is_reported_as_not_running(tmp_path: Path) -> None:
    """The group exits when it is idle. An error about its missing socket would not explain that."""
    for command in ("status", "locks", "members list"):
        result = run(["-m", "dthreading.commands", *command.split()], {"XDG_STATE_HOME": str(tmp_path)})
        assert result.returncode == 1
        assert "the embedded local group does not run now: the next program that needs it starts it" in result.stderr
        assert "No such file" not in result.stderr
    assert not list(tmp_path.iterdir()), "asking leaves nothing behind"


@pytest.mark.parametrize(
    "command",
    ["status", "locks", "why a", "sessions", "delete a", "backup none", "members remove 1", "objects list"],
)
def test_authentication_failure_is_not_reported_as_unreachable(command: str, busy: Cluster, tmp_path: Path) -> None:
    """That would send the operator to check networks and firewalls."""
    make_keys(tmp_path / "another")
    (tmp_path / "granted").touch(0o600)
    (tmp_path / "granted").write_text(ask(busy, "grant").stdout)
    for file, why in ("another", "secret"), ("granted", "the grant"):
        result = ask(busy, *command.split(), "--secret-file", str(tmp_path / file))
        assert result.returncode == 1
        assert why in result.stderr
        assert not re.search("answer|unreachable", result.stdout + result.stderr)


@pytest.mark.parametrize(
    ("command", "said"),
    [
        ("why odrers", "did you mean 'orders'?"),
        ("release ORDERS", "did you mean 'orders'?"),
        ("delete wo", "did you mean 'work'?"),
        ("locks oders", "no objects whose name contains 'oders'; did you mean 'orders'?"),
        ("why orders --namespace tset", "in 'tset', but in: test"),
        ("why xyz", "`dthreading locks` lists all objects"),
        ("docs erors", "did you mean 'errors'?"),
    ],
)
def test_unknown_name_suggests_closest_match(command: str, said: str, busy: Cluster) -> None:
    result = ask(busy, *command.split())
    assert said in result.stdout + result.stderr


def test_backup_to_directory_creates_new_file_each_time(busy: Cluster, tmp_path: Path) -> None:
    written = {json.loads(ask(busy, "backup", "--json", f"{tmp_path}{end}").stdout)["file"] for end in ("", "/")}
    assert len(written) == 2
    assert written == set(map(str, tmp_path.iterdir()))
    nowhere = ask(busy, "backup", f"{tmp_path}/unmounted/")
    assert (nowhere.returncode, "No such file or directory" in nowhere.stderr) == (1, True)


@pytest.mark.parametrize(("days", "times"), [(3, 1), (30, 0)])
def test_expiring_grant_is_warned_about(days: int, times: int, busy: Cluster, tmp_path: Path) -> None:
    until = str(dt.datetime.now(dt.UTC).date() + dt.timedelta(days))
    (tmp_path / "grant").touch(0o600)
    (tmp_path / "grant").write_text(ask(busy, "grant", "--role", "operator", "--id", "7", "--until", until).stdout)
    environment = busy.client_environment(DTHREADING_SECRET_FILE=str(tmp_path / "grant"))
    for words in (
        ["-m", "dthreading.commands", "locks"],
        ["-c", "import dthreading; dthreading.Lock(name='a').locked()"],
    ):
        result = run(words, environment)
        assert result.returncode == 0
        assert min(result.stderr.count(f"the grant 7 ends on {until}"), 1) == times
    if times:
        command = [sys.executable, "-c", "import dthreading; dthreading.Lock(name='a').locked(); input()"]
        with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL):
            busy.until(lambda: any(f"the grant 7 ends on {until}" in node.log_text() for node in busy.nodes))


@pytest.mark.parametrize("name", cli._SUBCOMMANDS)
def test_subcommand_has_the_same_help_alone_as_among_all(name: str, capsys) -> None:
    helps = []
    for parser in cli.make_parser(name), cli.make_parser():
        with pytest.raises(SystemExit, match="0"):
            parser.parse_args([name, "--help"])
        helps.append(capsys.readouterr().out)
    assert helps[0] == helps[1]


@pytest.mark.parametrize("name", ["lock", "status", "docs"])
def test_command_imports_no_other_subcommand(name: str) -> None:
    program = "import atexit, sys; atexit.register(lambda: print(*sys.modules))\n"
    program += "from dthreading.commands.cli import main; main()"
    loaded = subprocess.check_output([sys.executable, "-c", program, name, "--help"], text=True).split()
    imported = [each for each, (module, _) in cli._SUBCOMMANDS.items() if f"dthreading.commands.{module}" in loaded]
    assert imported == [name]


def test_help_lists_each_subcommand_once_under_a_heading() -> None:
    text = cli.make_parser().format_help()
    assert re.findall(r"^  ([a-z][a-z-]+)  ", text, re.MULTILINE) == list(cli._SUBCOMMANDS)
    assert "running programs:\n  lock " in text
    assert "positional arguments" not in text


@pytest.mark.parametrize("positionals", [None, argparse.Namespace(_group_actions=[])])
def test_help_keeps_one_list_if_argparse_has_other_private_fields(positionals: object) -> None:
    parser = argparse.ArgumentParser()
    commands = parser.add_subparsers()
    commands.add_parser("status", help="show the replicas")
    plain = parser.format_help()
    parser._positionals = positionals
    cli._list_under_headings(parser, commands)
    assert parser.format_help() == plain


def test_help_of_up_says_which_file_it_takes() -> None:
    assert "the group that a TOML file describes" in " ".join(cli.make_parser().format_help().split())


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("stauts", "'stauts'; did you mean 'status'?"),
        ("members remvoe 2", "did you mean 'remove'?"),
        ("status --severs=a:1", "--severs; did you mean '--servers'?"),
        ("xyzzy", "choose from"),
    ],
)
def test_mistyped_word_is_refused_with_the_nearest_name(words: str, said: str, capsys) -> None:
    with pytest.raises(SystemExit, match="2"):
        cli.main(words.split())
    assert said in capsys.readouterr().err
