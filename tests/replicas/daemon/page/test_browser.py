# SPDX-License-Identifier: Apache-2.0
"""The status page, rendered in Chromium."""

import os
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest
from selenium import webdriver
from selenium.webdriver.common.keys import Keys

from replicas.daemon.page.overview import LISTED_MAX
from tests.cluster import ROOT, Cluster
from tests.replicas.daemon.page.scenarios import (
    ENCRYPTED,
    address,
    forty_wait,
    holding,
    piled_up,
    reverse_proxy,
    two_cross,
)
from tests.system.programs import Programs, until

FLAGS = (
    "headless", "disable-gpu", "disable-quic", "no-first-run", "disable-background-networking",
    "disable-component-update", "disable-sync", "disable-dev-shm-usage",
)  # fmt: skip

DESK, PHONE = (1280, 720), (360, 740)

CONTRAST = """
    const brightness = (colour) => {
        const [r, g, b] = colour.match(/[\\d.]+/g).map((part) => ((part / 255 + 0.055) / 1.055) ** 2.4);
        return 0.2126 * r + 0.7152 * g + 0.0722 * b + 0.05;
    };
    const ground = (element) => {
        const colour = getComputedStyle(element).backgroundColor;
        return colour.startsWith("rgba") ? ground(element.parentElement) : brightness(colour);
    };
    const ratios = [...document.querySelectorAll("body *")].filter((one) => one.innerText).map((one) => {
        const ratio = brightness(getComputedStyle(one).color) / ground(one);
        return Math.max(ratio, 1 / ratio);
    });
    return [ground(document.body), Math.min(...ratios)];
"""


class Browser(webdriver.Chrome):
    def texts(self, selector: str) -> list[str]:
        """Reads all texts in one step, since the page keeps changing."""
        return self.execute_script(
            "return [...document.querySelectorAll(arguments[0])].map(e => e.innerText)", selector
        )

    def shows(self, selector: str, words: str) -> None:
        until(lambda: any(words in text for text in self.texts(selector)))

    def press(self, *keys: str) -> None:
        webdriver.ActionChains(self).send_keys(*keys).perform()

    def be(self, size: tuple[int, int], scheme: str = "light") -> None:
        screen = {"width": size[0], "height": size[1], "deviceScaleFactor": 1, "mobile": False}
        self.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", screen)
        media = {"features": [{"name": "prefers-color-scheme", "value": scheme}]}
        self.execute_cdp_cmd("Emulation.setEmulatedMedia", media)

    def is_in_sight(self, selector: str) -> bool:
        """Whether the element is visible without scrolling, on a page that does not scroll sideways."""
        script = """const box = document.querySelector(arguments[0])?.getBoundingClientRect();
            return box?.bottom <= innerHeight && box.right <= innerWidth && document.body.scrollWidth <= innerWidth"""
        return self.execute_script(script, selector)


@pytest.fixture(scope="module")
def chromium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    program, driver = shutil.which("chromium"), shutil.which("chromedriver")
    if program is None or driver is None:
        pytest.skip("chromium and chromedriver are not installed")
    options = webdriver.ChromeOptions()
    options.binary_location = program
    options.accept_insecure_certs = True  # as a user does after comparing the fingerprint
    for flag in (*FLAGS, f"user-data-dir={tmp_path_factory.mktemp('profile')}"):
        options.add_argument(f"--{flag}")
    if os.geteuid() == 0:
        options.add_argument("--no-sandbox")  # it does not start otherwise
    with Browser(options, webdriver.ChromeService(driver)) as started:
        yield started


@pytest.fixture
def browser(chromium: Browser, group: Cluster) -> Iterator[Browser]:
    """A browser at the group's page. A script error or a violation of the page's policy fails the test.

    The replica caches the page's data for a round, so the page may at first show the waiters of the previous test. The
    fixture waits until they are gone, or else a test could act on the other test's deadlock.
    """
    chromium.be(DESK)
    chromium.get(address(group.client_environment()))
    chromium.shows("#pause", "Live")
    chromium.shows("#members", "leader")
    until(lambda: not chromium.texts("#urgent .card"))
    yield chromium
    chromium.get("about:blank")
    assert [entry for entry in chromium.get_log("browser") if entry["source"] != "network"] == []


def test_blocking_source_line_is_visible_without_scrolling(
    browser: Browser, group: Cluster, programs: Programs
) -> None:
    """No click or reload is needed, on desktop and phone, in light and dark mode, with sufficient contrast."""
    browser.shows("#urgent", "All is well")
    line = forty_wait(group, programs)
    browser.shows(".card .count", "40")
    browser.shows(".card .root .line", line)
    browser.shows(".card .root .program", "report.py")
    browser.shows("#members", "west")
    for size in (DESK, PHONE):
        for scheme in ("light", "dark"):
            browser.be(size, scheme)
            until(lambda: browser.is_in_sight(".root .line"))
            ground, contrast = browser.execute_script(CONTRAST)
            assert (ground < 0.5) == (scheme == "dark")
            assert contrast >= 4.5


def test_deadlock_is_shown_first(browser: Browser, programs: Programs) -> None:
    line = two_cross(programs)
    until(lambda: [line in text for text in browser.texts("#urgent > .card.bad:first-child .line")] == [True, True])
    browser.shows("#objects .tag", "deadlock")
    assert browser.title.startswith("Deadlock")
    for scheme in ("light", "dark"):
        browser.be(DESK, scheme)
        assert browser.execute_script(CONTRAST)[1] >= 4.5


def advised(browser: Browser, start: str) -> str:
    """Waits for a warning with a command that begins so, and returns that command."""
    browser.shows("#urgent code", start)
    return next(text for text in browser.texts("#urgent code") if text.startswith(start))


def paste(group: Cluster, command: str) -> str:
    """Runs a command exactly as printed, in a shell whose settings name another group and namespace."""
    environment = group.client_environment(DTHREADING_SERVERS="unix:/no/such/group", DTHREADING_NAMESPACE="other")
    script = f'dthreading() {{ {shlex.quote(sys.executable)} -m dthreading.commands "$@"; }}; {command}'
    done = subprocess.run(["sh", "-c", script], env=environment, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_command_of_a_deadlock_ends_it(browser: Browser, group: Cluster, programs: Programs) -> None:
    two_cross(programs, "left  side", "right  side")
    assert paste(group, advised(browser, "dthreading release --force ")).startswith("took Lock ")
    until(lambda: not browser.texts("#urgent .card.bad"))


def test_keyboard_search_finds_one_of_10000_objects(browser: Browser, group: Cluster) -> None:
    with holding(group, *(f"order-{number:05}" for number in range(10_000)), label="hoarder"):
        browser.shows("#totals", "10,000 objects")
        until(lambda: len(browser.texts("button.row")) == LISTED_MAX)
        browser.press("/", "r-09876")
        until(lambda: browser.texts("button.row .name") == ["order-09876"])
        browser.press(Keys.TAB, Keys.TAB, Keys.ENTER)
        browser.shows(".details", "hoarder")
        assert "order-09876" in browser.execute_script("return document.activeElement.innerText")
        browser.press("/", "x")
        browser.shows("#objects", "No object\N{RIGHT SINGLE QUOTATION MARK}s name contains")


def test_names_and_labels_are_html_escaped(browser: Browser, group: Cluster) -> None:
    markup = "<img src=x onerror=alert(1)>\"'`</li>&amp;"
    with holding(group, markup, "a\u202eb\x1b", "w" * 1000, namespace=f"<i>{markup}", label=f"<u>{markup}"):
        until(lambda: markup in browser.texts(".name"))
        browser.shows(".name", "a\\u{202e}b\\u{1b}")
        browser.shows(".program", f"<u>{markup}")
        browser.press("/", "www")
        until(lambda: len(browser.texts("button.row")) == 1)
        browser.press(Keys.TAB, Keys.TAB, Keys.ENTER)
        browser.shows(".details", markup)
        assert browser.texts("main img, main u") == []
        browser.be(PHONE)
        assert browser.is_in_sight("#search")


def test_open_queue_lists_its_running_and_failed_jobs(browser: Browser, group: Cluster) -> None:
    with group.client() as worker:
        worker.open(600_000)
        jobs = worker.attach("Queue", "charges", 0, False, 3)
        for job_id in b"inv-1", b"inv-2":
            worker.call(jobs, "put_labelled", True, b"secret item", None, 1, 0, (job_id, b"ann", 1, False))
        worker.call(jobs, "fail_item", b"inv-2", "<b>card declined</b>")
        worker.call(jobs, "get_many", True, 1, 1, 7)
        worker.call(jobs, "fail_block", 7, 0, "TimeoutError: gateway")
        worker.call(jobs, "get_many", True, 1, 1, 8)
        try:
            browser.press("/", "charges")
            until(lambda: browser.texts("button.row .name") == ["charges", "charges.failed"])
            browser.press(Keys.TAB, Keys.TAB, Keys.ENTER)
            browser.shows(".running li", "inv-1 in lane ann")
            browser.shows(".running .error", "TimeoutError: gateway")
            browser.shows(".failed li", "inv-2 in lane ann")
            browser.shows(".failed .error", "<b>card declined</b>")
            assert "secret item" not in browser.execute_script("return document.body.innerText")
        finally:
            for name in ("charges", "charges.failed"):
                group.leader().ask("delete", "test", name)


def test_long_address_does_not_stretch_role_tag(browser: Browser) -> None:
    """The embedded group's socket has such an address."""
    script = """const height = () => document.querySelector("#members .tag").offsetHeight, before = height();
        document.querySelectorAll("#members bdi").forEach((address) => address.append("/folder".repeat(20)));
        return height() - before"""
    assert browser.execute_script(script) == 0


def test_key_is_removed_from_url_and_required_for_data(browser: Browser, group: Cluster) -> None:
    assert "#" not in browser.current_url
    browser.refresh()
    browser.shows("#pause", "Live")
    browser.execute_script("sessionStorage.clear()")
    browser.refresh()
    browser.shows("#trouble", "dthreading page")
    page = group.leader().ask("page")
    browser.get(f"{page['url']}#ticket={page['ticket']}")
    browser.shows("#members", "leader")


def test_data_is_marked_stale_when_replica_is_gone(browser: Browser) -> None:
    with Cluster(1, memory=True) as alone:
        browser.get(address(alone.client_environment()))
        browser.shows("#members", alone.servers)
    browser.shows("#trouble", "The replica does not answer. This is how it was at")
    assert browser.title == "Offline · dthreading"


def test_frozen_replica_is_noticed_before_its_connection_is_given_up(browser: Browser) -> None:
    with Cluster(1, memory=True) as alone, holding(alone, "stock"):
        browser.get(address(alone.client_environment()))
        browser.shows("#urgent", "All is well")
        alone.nodes[0].signal(signal.SIGSTOP)
        try:
            browser.shows("#trouble", "The data is old: the replica has stopped sending updates. This is how it was at")
            assert browser.title.endswith(" · dthreading")
            browser.shows("#urgent", "No problem was known at")
            browser.press("/", "orders")
            browser.shows("#objects", "The replica has not answered this search.")
        finally:
            alone.nodes[0].signal(signal.SIGCONT)
        browser.shows("#objects", "name contains")
        until(lambda: browser.title == "dthreading")


def test_paused_page_gives_the_time_of_its_data(browser: Browser, programs: Programs) -> None:
    two_cross(programs)
    until(lambda: browser.title.startswith("Deadlock"))
    browser.find_element(value="pause").click()
    browser.shows("#trouble", "The page is paused. This is how it was at")
    assert browser.title == "Paused · dthreading"


def test_restarted_replica_says_that_it_knows_no_earlier_events(browser: Browser) -> None:
    with Cluster(1) as alone:
        alone.nodes[0].stop()
        alone.nodes[0].start()
        alone.leader()
        browser.get(address(alone.client_environment()))
        browser.shows("#events-title", "Since the restart at ")


def test_key_of_the_default_namespace_is_named(browser: Browser, group: Cluster) -> None:
    browser.get(address(group.client_environment(), "--namespace", ""))
    browser.shows("#totals", "Only the default namespace")


def test_page_works_over_https(browser: Browser) -> None:
    with Cluster(1, memory=True, options=ENCRYPTED) as alone, holding(alone, "stock"):
        browser.get(address(alone.client_environment()))
        browser.shows("button.row", "stock")
        assert browser.current_url.startswith("https://")


@pytest.mark.parametrize("prefix", ["", "/ops/locks"])
def test_page_works_behind_a_reverse_proxy(browser: Browser, group: Cluster, prefix: str) -> None:
    """Updates pass through as they come, and the page asks for nothing outside its prefix."""
    page = group.leader().ask("page")
    with reverse_proxy(page["url"], prefix) as (url, refused):
        browser.get(f"{url}#ticket={page['ticket']}")
        browser.shows("#members", "leader")
        with holding(group, "stock"):
            browser.shows("button.row", "stock")
        browser.refresh()
        browser.shows("#members", "leader")
        assert (browser.current_url, refused) == (url, [])
        browser.get("about:blank")


CROWDED = """
    from threading import Thread
    for number in range(60):
        Thread(target=queue.Queue(name=f"idle-{number}").get, daemon=True).start()
    jobs = queue.Queue(name="accounts")
    jobs.put_many(range(21), lane="customer-" + "0123456789" * 8)
    def work():
        with jobs.task():
            told()
    for _ in range(3):
        Thread(target=work, daemon=True).start()
    time.sleep(600)
"""


@pytest.mark.deep
def test_hung_lane_among_a_thousand_objects_is_shown_first(
    browser: Browser, group: Cluster, programs: Programs
) -> None:
    with holding(group, *(f"order-{number}" for number in range(940, 0, -1))):
        shop = programs(CROWDED, script="shop")
        assert "lane 'customer-0123" in paste(group, advised(browser, "dthreading why accounts "))
        browser.shows("li:first-child > .row .backlog", "20 queued")
        browser.shows("li:first-child > .row .backlog", "2\u00a0idle\u00a0workers")
        assert not any(browser.texts("button.row .waiting"))
        for size in (PHONE, DESK):
            browser.be(size)
            assert browser.execute_script(
                "const e = document.querySelector('.jobs'); return e.scrollWidth <= e.clientWidth"
            )
        browser.press("/", " ORDER-2 ")
        until(lambda: browser.texts("button.row .name")[0] == "order-2")
        assert "'accounts'" in browser.texts("#urgent")[0]
        assert "warning" in browser.title
        shop.kill()
        group.leader().ask("delete", "shop", "accounts")  # later tests expect a group without warnings


def test_queue_row_shows_backlog_beside_its_taker(browser: Browser, group: Cluster) -> None:
    with piled_up(group):
        browser.shows(".holder", "27 queued · 28 unfinished 1 failed · oldest\u00a0")
        browser.shows("#urgent", "has 1 failed item: dthreading show jobs --namespace")
        assert browser.texts(".head span") == ["Name", "Waiting", "State"]


def test_name_keeps_its_backticks_and_spaces_in_a_notice(browser: Browser, group: Cluster, programs: Programs) -> None:
    name = "it's  `a` `dthreading b` c:\\"
    source = """
    jobs = queue.Queue(name=sys.argv[1], max_deliveries=1, temporary=True)
    jobs.put(1)
    try:
        with jobs.task():
            raise OSError
    except OSError:
        told()
    """
    programs(source, name)
    browser.shows(".notice", '`a` `dthreading b` c:\\\\" of ')
    (command,) = [text for text in browser.texts(".notice code") if "`a`" in text]
    assert shlex.split(command)[:3] == ["dthreading", "show", name]
    assert "OSError" in paste(group, command)


def test_file_name_is_not_broken_on_a_phone(browser: Browser, group: Cluster, programs: Programs) -> None:
    line = forty_wait(group, programs)
    browser.shows(".card .root .line", line)
    script = """const range = document.createRange();
        range.selectNodeContents(document.querySelector(".root .line b"));
        return range.getClientRects().length"""
    for width in range(300, 430, 10):
        browser.be((width, PHONE[1]))
        assert browser.execute_script(script) == 1, width


def test_queue_row_shows_rates(browser: Browser, group: Cluster) -> None:
    with piled_up(group):
        browser.shows(".rates", "29 puts, 0 finishes and 1 failure in the last ")
        for scheme in ("light", "dark"):
            browser.be(DESK, scheme)
            assert browser.execute_script(CONTRAST)[1] >= 4.5


LEADER = """
    from dthreading.objects import named, ready
    if sys.argv[1] == "lead":
        with named("planner", ready.Election).leading():
            say("leads")
            told()
"""


def test_election_is_listed_once_and_missed_leader_is_pointed_out(
    browser: Browser, group: Cluster, programs: Programs
) -> None:
    leader = programs(LEADER, "lead", "--password", "lead", script="shop")
    leader.hears("leads")
    browser.shows("button.row", "led by shop.py lead ")
    assert [name for name in browser.texts("button.row .name") if "planner" in name] == ["planner"]
    assert browser.texts("button.row .program > :first-child") == ["shop.py lead"]
    leader.tell()
    browser.shows("button.row .tag", "no leader")
    browser.shows("#urgent", "Election 'planner' of shop has had no leader for ")
    assert paste(group, advised(browser, "dthreading delete planner ")).startswith("deleted Election")
    until(lambda: "planner" not in browser.texts("#urgent")[0])
