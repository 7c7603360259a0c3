# SPDX-License-Identifier: Apache-2.0
"""`dthreading top` waits for slow members when it prints only once."""

import argparse
import json
from unittest.mock import Mock

import pytest

from dthreading.commands.show import top


@pytest.mark.parametrize(("wait_s", "shown"), [(3600, "follower"), (0, "being asked")])
def test_single_overview_waits_a_while_for_members_that_are_being_asked(monkeypatch, capsys, wait_s, shown):
    overviews = [{"members": [{"role": role}], "objects": []} for role in ("being asked", "being asked", "follower")]
    monkeypatch.setattr(top, "configure_client", Mock())
    monkeypatch.setattr(top._Overviews, "fetch", Mock(side_effect=overviews))
    monkeypatch.setattr(top, "MEMBERS_WAIT_S", wait_s)
    monkeypatch.setattr(top, "POLL_S", 0)
    assert top._run(argparse.Namespace(name="", json=True)) == 0
    assert json.loads(capsys.readouterr().out)["members"] == [{"role": shown}]
