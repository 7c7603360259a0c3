# SPDX-License-Identifier: Apache-2.0
"""The programs of docs/howto-rate-limits.md run, and its site keeps its limit under gunicorn."""

from collections import Counter

import pytest

from tests.addresses import reserved
from tests.system.guides.reader import Reader

PAGE = "howto-rate-limits.md"
pytestmark = pytest.mark.deep


def test_site_admits_its_limit_and_serves_while_the_server_is_down(reader: Reader) -> None:
    pytest.importorskip("flask_limiter")
    pytest.importorskip("gunicorn")
    reader.replacements['"timeout": 0.5'] = '"timeout": float(__import__("os").environ["TIMEOUT"])'
    reader.replacements["minutes=1"] = "hours=1"
    reader.follow()
    server = reader.enter_context(reserved())
    reader.run(f"dthreading-server --memory --listen {server} >server.log 2>&1 & server=$!")
    reader.wait_for("server.log", "dthreading-server ready")
    reader.run(f"export DTHREADING_SERVERS={server} DTHREADING_LEASE=600")

    def statuses(timeout: float) -> Counter[str]:
        site, log = reader.enter_context(reserved()), f"web-{timeout}.log"
        reader.run(f"TIMEOUT={timeout} gunicorn shop:app --bind {site} --workers 4 --preload >{log} 2>&1 & web=$!")
        reader.wait_for(log, "Booting worker", count=4)
        found = reader.run(f"curl -s --parallel -o 'page#1' -w '%{{http_code}} ' '{site}/?[1-120]'")
        reader.run("kill $web")
        return Counter(found.split())

    assert statuses(timeout=60) == {"200": 50, "429": 70}  # a short timeout would let more through on a busy machine
    reader.run("kill -9 $server")
    assert statuses(timeout=0.5) == {"200": 120}
