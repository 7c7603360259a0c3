# SPDX-License-Identifier: Apache-2.0
"""The project of docs/howto-django.md runs under gunicorn, and its workers share what the page says."""

import pytest

from tests.system.guides.reader import Reader

PAGE = "howto-django.md"
pytestmark = pytest.mark.deep


def test_django_guide_runs_under_gunicorn(reader: Reader) -> None:
    pytest.importorskip("django")
    pytest.importorskip("gunicorn")
    reader.replace_port(8000)
    reader.follow(up_to="curl")
    reader.wait_for("web.log", "Listening at")
    reader.follow(up_to="kill")
    reader.wait_for("mails.log", "sending a mail to ada")

    permit = "dthreading lock --local --shared 2 renderers --"
    assert reader.run(f"{permit} curl -s 127.0.0.1:8000/invoice") == "rendered"
    assert reader.run(f"{permit} {permit} curl -s 127.0.0.1:8000/invoice") == "try again later"

    at_once = "(for _ in 1 2 3 4 5 6; do curl -s 127.0.0.1:8000/price/milk & done; wait)"
    assert reader.run(at_once).split() == ["42"] * 6
    assert reader.read("web.log").count("asking for the price of milk") == 1

    assert "Traceback" not in reader.logs()
    reader.follow()
