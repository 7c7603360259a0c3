# SPDX-License-Identifier: Apache-2.0
"""docs/production.md, typed on three hosts. Each installs into a root of its own, and the test is its systemd."""

from __future__ import annotations

import re
import shlex
import shutil
from pathlib import Path

import pytest

from dthreading.testing.machines import Network
from replicas.installing.service import CONFIG, DATA, SECRET
from tests.deploy.installed import can_install, service_in
from tests.machines.group import ROOT, Machine, until

PAGE = (ROOT / "docs" / "production.md").read_text(encoding="utf-8")


@can_install
@pytest.mark.deep
def test_three_empty_hosts_become_a_group_that_survives_the_loss_of_one(network: Network, tmp_path: Path) -> None:
    hosts = {name: Machine(network.host(name), tmp_path / name) for name in ("one", "two", "three")}
    one, two, three = hosts.values()
    page = re.sub(r"(one|two|three):7450", lambda found: f"{hosts[found[1]].host.address}:7450", PAGE)
    (servers,) = re.findall(r"DTHREADING_SERVERS=(\S+)", page)
    one.environment |= {"DTHREADING_SERVERS": servers, "DTHREADING_SECRET_FILE": f"{one.home}{SECRET}"}
    *forming, replacing = re.findall(r"^([\w, ]+)\$ (?:ssh one cat \S+ \| )?(dthreading-server .*)", page, re.MULTILINE)

    def install(names: str, line: str) -> None:
        line = line.replace("$DTHREADING_SERVERS", servers).replace("/dev/stdin", f"{one.home}{SECRET}")
        for machine in (hosts[name] for name in names.split(", ")):
            root = machine.home
            machine.type(*line.split(), "--root", str(root))
            assert shlex.split(service_in(root)["ExecStart"])[1:] == ["--config", CONFIG]
            machine.serve(f"--config={root}{CONFIG}", f"--data-dir={root}{DATA}", f"--secret-file={root}{SECRET}")

    for names, line in forming:
        install(names, line)
    one.until_well()
    two.kill()
    one.type("dthreading", "lock", "--wait", "60", "a", "--", "true")
    for folder in "etc", "var":
        shutil.rmtree(two.home / folder)
    two.log.unlink()
    install(*replacing)
    until(lambda: two.said("dthreading-server ready"))  # as systemctl waits
    one.until_well()
    three.kill()
    one.type("dthreading", "lock", "--wait", "60", "a", "--", "true")
