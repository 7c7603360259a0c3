# SPDX-License-Identifier: Apache-2.0
"""The options of `concoord`, what it refuses, and the proxies that it writes."""

import shutil
import stat

import boto3
import pytest
from moto.server import ThreadedMotoServer

from tests.system.concoord.terminals import Desk, until

COUNTER = "concoord.object.counter.Counter"

SHOP = '''
from __future__ import annotations

import decimal as money
from dataclasses import dataclass

from concoord.rendezvous import Command

@dataclass
class Order:
    what: str

class Base:
    def names(self) -> list[str]:
        return []

class Shop(Base):
    """Sells "things"."""

    def order(self, what: str, _concoord_command: Command, price: money.Decimal = money.Decimal(3)) -> Order:
        """Takes one.

        At once.
        """
        return Order(f"{what} for {price}")

    def echo(self, first: int, /, second: int = 2, *rest: int, key: str = "k", **more: int) -> str:
        return repr((first, second, rest, key, more))

    def __len__(self) -> int:
        return 7
'''

USER = """
from concurrent.futures import Future
from typing import assert_type

from concoord.proxy.counter import Counter
from shop import Order
import basic, batched

assert_type(Counter("").getvalue(), int)
assert_type(basic.Shop("").order("tea"), Order)
assert_type(batched.Shop("").names(), Future[list[str]])
"""


def test_generated_proxies_keep_class_signatures(desk: Desk) -> None:
    (desk.home / "shop.py").write_text(SHOP)
    for kind, name in (("0", "basic"), ("2", "batched"), ("3", "pipelined")):
        said = desk.run(f"concoord object -o shop.Shop -s -v -p {kind}")
        assert "shop.py is safe\nmethods of Shop: names, order, echo, __len__" in said
        (desk.home / "shopproxy.py").rename(desk.home / f"{name}.py")
    (desk.home / "user.py").write_text(USER)
    desk.run("python -m mypy --strict --follow-imports=silent user.py basic.py batched.py")
    (replica,) = desk.group("shop.Shop")
    desk.python(f"""
        >>> import basic, batched, pipelined, inspect
        >>> shop, two, three = (module.Shop("{replica.address}") for module in (basic, batched, pipelined))
        >>> shop.order("tea"), shop.order("tea", price=4), len(shop)
        (Order(what='tea for 3'), Order(what='tea for 4'), 7)
        >>> shop.echo(1, 3, 4, key="x", name=5)
        "(1, 3, (4,), 'x', {{'name': 5}})"
        >>> two.echo(1).result() == three.echo(1).result() == shop.echo(1), len(two)
        (True, 7)
        >>> inspect.getdoc(shop), inspect.getdoc(shop.order)
        ('Sells "things".', 'Takes one.\\n\\nAt once.')
    """)


def test_token_is_checked(desk: Desk) -> None:
    desk.run(f"concoord object -o {COUNTER} -t sesame")
    (replica,) = desk.group(COUNTER)
    desk.python(f"""
        >>> from counterproxy import Counter
        >>> Counter("{replica.address}").getvalue()
        0
        >>> Counter("{replica.address}", token=None)
        PermissionError: the replicas have another token
        >>> Counter("{replica.address}", token="barley")
        PermissionError: the replicas have another token
    """)


def test_program_uses_separate_group_per_object(desk: Desk) -> None:
    """This also holds in a forked child. A replica of one group does not join the other."""
    (counter,), (queue,) = desk.group(COUNTER), desk.group("concoord.object.queue.Queue")
    python = desk.python(f"""
        >>> import os; from concoord.proxy.counter import Counter; from concoord.proxy.queue import Queue
        >>> c, q = Counter("{counter.address}"), Queue("{queue.address}")
        >>> c.increment(); q.put((1, "one"))
        >>> import warnings; warnings.simplefilter("ignore")
        >>> _ = os.waitpid(os.fork() or (c.increment(), q.put(2), os._exit(0)), 0)
        >>> c.getvalue(), q.get(), q.get()
        (2, (1, 'one'), 2)
        >>> q.get()
        _queue.Empty
    """)
    python.begin("exit()")
    assert python.process.wait() == 0
    said = desk.run(f"concoord replica -o {COUNTER} -b {queue.address} {desk.place()}", status=2)
    assert said == f"concoord: the replicas at {queue.address} keep a concoord.object.queue.Queue, not a {COUNTER}"


def test_replicas_start_in_any_order(desk: Desk) -> None:
    """This includes the very first start, when there is no secret yet."""
    place = desk.place()
    joining = f"concoord replica -o {COUNTER} -b 127.0.0.1:{place.split()[-1]}"
    joiners = [desk.start(f"{joining} {desk.place()}") for _ in range(2)]
    desk.replica(f"concoord replica -o {COUNTER} {place}")
    for joiner in joiners:
        joiner.expect("concoord replica ready")


def test_durable_state_survives_restart_of_all_replicas(desk: Desk) -> None:
    """All replicas are killed, and restarted with the same commands."""
    first = desk.replica(founding := f"concoord replica -o {COUNTER} {desk.place()} -w")
    second = desk.replica(joining := f"concoord replica -o {COUNTER} {desk.place()} -w -b {first.address}")
    opening = f'>>> from concoord.proxy.counter import Counter; c = Counter("{first.address}")\n'
    desk.python(f"{opening}>>> c.increment()")
    first.kill()
    second.kill()
    again = desk.start(joining)
    desk.replica(founding)
    again.expect("concoord replica ready")
    desk.python(f"{opening}>>> c.getvalue()\n1")


@pytest.mark.parametrize("options", ["", "-w"])
def test_first_replica_that_returns_as_second_group_is_told_to_use_b(desk: Desk, options: str) -> None:
    first = desk.replica(founding := f"concoord replica -o {COUNTER} {desk.place()} {options}")
    joining = f"concoord replica -o {COUNTER} {options} -b {first.address}"
    second, _ = (desk.replica(f"{joining} {desk.place()}") for _ in range(2))
    opening = f'>>> from concoord.proxy.counter import Counter; c = Counter("{first.address}")\n'
    desk.python(f"{opening}>>> c.increment()")
    first.kill()
    for folder in desk.home.glob(f".local/state/concoord/*/{first.address}"):
        shutil.rmtree(folder)

    stray = desk.start(founding)
    stray.expect("explains: ")
    cure = stray.expect(" -b and the address of another replica")
    assert stray.process.wait() == 5
    if options:
        shutil.rmtree(cure.removeprefix("delete ").partition(", and start it")[0])
    desk.replica(f"{founding} -b {second.address}")
    desk.python(f"{opening}>>> c.getvalue()\n1")


def test_failed_join_does_not_create_group_on_restart(desk: Desk) -> None:
    (first,) = desk.group(COUNTER)
    command = f"concoord replica -o {COUNTER} {desk.place()} -w -b {first.address}"
    for _ in range(2):
        joiner = desk.start(command)
        assert "ready" not in joiner.expect("keep nothing on disk")
        assert joiner.process.wait() == 2


def test_log_goes_to_log_daemon_and_is_kept_without_one(desk: Desk, nobody: str) -> None:
    daemon = desk.start("python -m concoord.logdaemon -a 127.0.0.1 -p 0")
    daemon.expect("ready at ")
    address = daemon.expect("\n")
    (replica,) = desk.group(COUNTER, options=f"-d -l {address}")
    daemon.expect(f"[{replica.address}] dthreading-server ready")
    desk.python(f"""
        >>> from concoord.utils import ConsoleLogger, NetworkLogger
        >>> ConsoleLogger("me").write("State", "here")
        [me] State: here
        >>> NetworkLogger("me", "{nobody}").write("State", "nobody listens")
        [me] State: nobody listens
        >>> NetworkLogger("me", "{address}").write("State", "no\\x1b[2Jescape")
    """)
    daemon.expect("[me] State: no [2Jescape")


def test_route53_records_use_given_credentials(desk: Desk) -> None:
    """Route 53 is replaced by moto's server on loopback."""
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    server.start()
    desk.callback(server.stop)
    url = "http://{}:{}".format(*server.get_host_and_port())
    desk.variables |= {"AWS_ENDPOINT_URL": url, "AWS_EC2_METADATA_DISABLED": "true"}
    keys = {"aws_access_key_id": "id", "aws_secret_access_key": "sesame"}
    amazon = boto3.client("route53", "us-east-1", endpoint_url=url, **keys)
    desk.callback(amazon.close)
    zone = amazon.create_hosted_zone(Name="counterdomain.com", CallerReference="a test")["HostedZone"]["Id"]
    assert "sesame" not in desk.run("concoord route53id id") + desk.run("concoord route53key sesame")
    assert {stat.S_IMODE(file.stat().st_mode) for file in (desk.home / ".config" / "concoord").iterdir()} == {0o600}
    desk.group(COUNTER, options="-n counterdomain.com -r")
    until(lambda: "_concoord._tcp.counterdomain.com" in str(amazon.list_resource_record_sets(HostedZoneId=zone)))


@pytest.mark.parametrize(
    ("text", "command", "message"),
    [
        ("", "replica -o Counter", "names no class: write module.Class"),
        ("", "replica -o nothing.Counter", "is its folder in PYTHONPATH?"),
        ("print 'two'", "object -o mine.Mine", "mine.Mine cannot be imported: SyntaxError"),
        ("class Mine:\n def __init__(self, size): pass", "object -o mine.Mine", "so give them defaults"),
        ("open('made', 'w')", "object -o mine.Mine -s", "mine.py:1: uses open"),
        ("", f"replica -o {COUNTER} -r", "name it with -n"),
        ("", f"replica -o {COUNTER} -l nowhere", "the address of a logger is HOST:PORT"),
    ],
)
def test_invalid_command_prints_error_message(desk: Desk, text: str, command: str, message: str) -> None:
    (desk.home / "mine.py").write_text(text)
    said = desk.run(f"concoord {command}", status=2)
    assert said.startswith("concoord: ")
    assert message in said
    assert {file.name for file in desk.home.iterdir()} <= {"mine.py", "__pycache__"}


def test_object_command_warns_of_bad_code_and_keeps_user_files(desk: Desk) -> None:
    method = "def take(self, _concoord_command):\n  self.lock.acquire(_concoord_command)\n  self.count += 1"
    (desk.home / "mine.py").write_text(f"class Mine:\n {method}")
    assert "mine.py:3: warning: when this call has to wait" in desk.run("concoord object -o mine.Mine")
    (desk.home / "mineproxy.py").write_text("precious = True")
    assert "is there and is no proxy" in desk.run("concoord object -o mine.Mine", status=2)
