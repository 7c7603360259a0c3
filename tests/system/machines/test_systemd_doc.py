# SPDX-License-Identifier: Apache-2.0
"""The commands of docs/systemd.md on three hosts. Each installs into its own root; the test acts as systemd."""

import re
import shlex
import shutil

import pytest

from dthreading.testing.machines import Machines, Program
from replicas.installing.systemd_service import CONFIG, DATA, SECRET
from tests.system.deploy.install_helpers import can_install, service_in
from tests.system.machines.group import ROOT, empty, until_well

RUNBOOK = (ROOT / "docs" / "disks.md").read_text(encoding="utf-8")
PAGE = (ROOT / "docs" / "systemd.md").read_text(encoding="utf-8") + RUNBOOK


@can_install
@pytest.mark.deep
def test_documented_install_survives_loss_of_one_host(machines: Machines) -> None:
    one, two, three = (empty(machines, name) for name in ("one", "two", "three"))
    services: list[Program] = []
    page = re.sub(r"(one|two|three):7450", lambda found: f"{machines(found[1]).address}:7450", PAGE)
    (servers,) = re.findall(r"DTHREADING_SERVERS=(\S+)", page)
    one.environment |= {"DTHREADING_SERVERS": servers, "DTHREADING_SECRET_FILE": f"{one.folder}{SECRET}"}
    *forming, replacing = re.findall(r"^([\w, ]+)\$ (?:ssh one cat \S+ \| )?(dthreading-server .*)", page, re.MULTILINE)

    def install(names: str, line: str) -> None:
        line = line.replace("$DTHREADING_SERVERS", servers).replace("/dev/stdin", f"{one.folder}{SECRET}")
        for machine in map(machines, names.split(", ")):
            root = machine.folder
            machine.run(*line.split(), "--root", str(root))
            assert shlex.split(service_in(root)["ExecStart"])[1:] == ["--config", CONFIG]
            places = f"--config={root}{CONFIG}", f"--data-dir={root}{DATA}", f"--secret-file={root}{SECRET}"
            services.append(machine.start("dthreading-server", *places))

    for names, line in forming:
        install(names, line)
    until_well(one)
    two.kill()
    one.run("dthreading", "lock", "--wait", "60", "a", "--", "true")
    for folder in "etc", "var":
        shutil.rmtree(two.folder / folder)
    install(*replacing)
    services[-1].wait_for("dthreading-server ready")  # as systemctl waits
    until_well(one)
    three.kill()
    one.run("dthreading", "lock", "--wait", "60", "a", "--", "true")
