# SPDX-License-Identifier: Apache-2.0
"""The project of docs/django-cache.md runs under gunicorn, and its workers share one cache."""

from __future__ import annotations

import pytest

from tests.system.guides.reader import Reader

PAGE = "django-cache.md"
pytestmark = pytest.mark.deep


def test_cached_value_is_computed_once_under_gunicorn(reader: Reader) -> None:
    pytest.importorskip("django")
    pytest.importorskip("gunicorn")
    reader.replace_port(8000)
    reader.follow(up_to="curl")
    reader.wait_for("web.log", "Listening at")
    reader.follow(up_to="kill")

    at_once = "(for _ in 1 2 3 4 5 6; do curl -s 127.0.0.1:8000/price/milk & done; wait)"
    assert reader.run(at_once).split() == ["42"] * 6
    assert reader.read("web.log").count("asking for the price of milk") == 1

    assert "Traceback" not in reader.logs()
    reader.follow()
