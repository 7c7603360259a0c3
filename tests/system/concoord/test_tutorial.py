# SPDX-License-Identifier: Apache-2.0
"""ConCoord's tutorial, run with its original ports and names on a private, loopback-only network."""

import shutil
import subprocess

import pytest

from tests.system.concoord.terminals import Desk, until

COUNTER = "concoord replica -o concoord.object.counter.Counter"
UNSHARE = "unshare --map-root-user --net --mount"

TEN = """
class TenCounter:
    def __init__(self, value=0):
        self.value = value

    def increment(self):
        self.value += 10

    def getvalue(self):
        return self.value

    def __str__(self):
        return "it is %d" % self.value
"""


@pytest.fixture
def desk(desk: Desk) -> Desk:
    """A desk in its own namespaces, whose resolver is 127.0.0.1, as if the domain had been delegated to it."""
    if not shutil.which("ip") or subprocess.run(f"{UNSHARE} true", shell=True, check=False).returncode:
        pytest.skip("this user can make no network namespace, or has no `ip`")
    (desk.home / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    script = "ip link set lo up && mount --bind resolv.conf /etc/resolv.conf && echo made && read nothing"
    holder = desk.start(f"{UNSHARE} sh -c '{script}'")
    holder.expect("made")
    desk.prefix = f"nsenter -t {holder.process.pid} -U -n -m --preserve-credentials --wd={desk.home}".split()
    return desk


def test_counter_survives_kill_of_one_of_three_replicas(desk: Desk) -> None:
    first = desk.replica(f"{COUNTER} -a 127.0.0.1 -p 14000")
    desk.replica(f"{COUNTER} -b 127.0.0.1:14000 -a 127.0.0.1 -p 14001")
    python = desk.python("""
        >>> from concoord.proxy.counter import Counter
        >>> c = Counter("127.0.0.1:14000, 127.0.0.1:14001")
        >>> c.increment()
        >>> c.increment()
        >>> c.getvalue()
        2
    """)
    desk.replica(f"{COUNTER} -b 127.0.0.1:14000 -a 127.0.0.1 -p 14002")
    first.kill()
    python.play("""
        >>> c.increment()
        >>> print(c)
        The counter value is 3
        >>> c.__concoordinit__()
        >>> c.increment()
        >>> c.getvalue()
        1
    """)
    desk.replica(f"{COUNTER} -b 127.0.0.1:14001 -a 127.0.0.1 -p 14000")  # it returns without its data
    until(lambda: desk.run("dthreading members list --servers 127.0.0.1:14000").count(" up") == 3)
    assert python.type("c.getvalue()") == "1"


@pytest.mark.skipif(not shutil.which("dig"), reason="`dig` is not installed")
def test_replica_answers_dns_queries(desk: Desk) -> None:
    def dig(query_name: str) -> set[str]:
        return set(desk.run(f"dig +short {query_name}").splitlines())

    desk.replica(f"{COUNTER} -a 127.0.0.1 -n counterdomain.com")
    until(lambda: dig("-t a counterdomain.com") == {"127.0.0.1"})
    desk.replica(f"{COUNTER} -a 127.0.0.2 -b counterdomain.com -n counterdomain.com")
    until(lambda: dig("-t a counterdomain.com") == {"127.0.0.1", "127.0.0.2"})
    names = {f"replica-{number}.counterdomain.com." for number in (1, 2)}
    assert dig("-t srv _concoord._tcp.counterdomain.com") == {f"0 0 14000 {name}" for name in names}
    assert dig("-t ns counterdomain.com") == names
    assert '"replica=2 address=127.0.0.2:14000"' in dig("-t txt counterdomain.com")
    assert dig("-t txt counterdomain.com @127.0.0.1") == dig("-t txt counterdomain.com")
    desk.python("""
        >>> from concoord.proxy.counter import Counter
        >>> Counter("counterdomain.com").getvalue()
        0
    """)


def test_proxy_is_generated_for_user_class(desk: Desk) -> None:
    """A client of the class needs only the proxy."""
    (desk.home / "foo").mkdir()
    (desk.home / "foo" / "tencounter.py").write_text(TEN)
    without = desk.variables["PYTHONPATH"]
    desk.variables["PYTHONPATH"] += f":{desk.home}/foo/"
    assert desk.run("concoord object -o tencounter.TenCounter") == f"wrote {desk.home}/foo/tencounterproxy.py"
    desk.replica("concoord replica -o tencounter.TenCounter -a 127.0.0.1 -p 14000")
    desk.variables["PYTHONPATH"] = without
    shutil.copy(desk.home / "foo" / "tencounterproxy.py", desk.home)
    desk.python("""
        >>> from tencounterproxy import TenCounter
        >>> c = TenCounter("127.0.0.1:14000")
        >>> c.increment()
        >>> c.getvalue()
        10
        >>> c.__concoordinit__(5)
        >>> print(c)
        it is 5
    """)


def test_semaphore_count_is_shared_between_two_shells(desk: Desk) -> None:
    desk.run("concoord object -o concoord.object.semaphore.Semaphore -p 1")
    desk.replica("concoord replica -o concoord.object.semaphore.Semaphore -a 127.0.0.1 -p 14000")
    opening = """
        >>> from semaphoreproxy import Semaphore
        >>> s = Semaphore("127.0.0.1:14000")
    """
    one, other = desk.python(opening), desk.python(opening)
    assert one.type("s.acquire()") == "True"
    assert one.type("s") == other.type("s") == "<DSemaphore count=0>"
    other.begin("s.acquire()")
    assert one.type("s.release()") == ""
    assert other.answer() == "True"
    assert other.type("s.release()") == ""
    assert one.type("s") == other.type("s") == "<DSemaphore count=1>"
