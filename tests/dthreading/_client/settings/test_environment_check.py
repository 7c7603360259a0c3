# SPDX-License-Identifier: Apache-2.0
"""Warnings about `DTHREADING_` variables that are misspelt."""

import os
from unittest import mock

import pytest

from dthreading._client.settings import environment_check
from tests.dthreading._client.log_messages import logged_by

KNOWN = ("DTHREADING_SERVERS", "DTHREADING_LEASE", "DTHREADING_NAMESPACE")


@pytest.fixture
def warnings_in(caplog, monkeypatch):
    """Checks an environment with only these variables, and returns all warnings so far."""
    monkeypatch.setattr(environment_check, "_warned", set())

    def check(**variables):
        with mock.patch.dict(os.environ, variables, clear=True):
            environment_check.warn_of_mistakes(KNOWN)
        return logged_by(environment_check, caplog)

    return check


@pytest.mark.parametrize("name", ["DTHREADING_SERVER", "dthreading_servers"])
def test_unknown_variable_warns_once_with_nearest_name(warnings_in, name):
    (warning,) = warnings_in(**{name: "a:1"})
    assert f"{name} is unknown" in warning
    assert warning.endswith("DTHREADING_SERVERS")
    assert warnings_in(**{name: "a:1"}) == [warning]


def test_known_internal_and_foreign_variables_do_not_warn(warnings_in):
    assert warnings_in(DTHREADING_NAMESPACE="shop", DTHREADING_FENCE="1", THREADING_LEASE="1") == []


def test_service_variables_are_accepted_only_in_kubernetes(warnings_in):
    variables = {"DTHREADING_SERVICE_HOST": "x", "DTHREADING_PORT_7450_TCP": "x"}
    assert warnings_in(KUBERNETES_SERVICE_HOST="x", **variables) == []
    assert len(warnings_in(**variables)) == 2


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({"DTHREADING_SERVER": "a:1"}, "DTHREADING_SERVER"),
        ({"dthreading_servers": "a:1"}, "dthreading_servers"),
        ({"DTHREADING_SERVERS": "a:1", "DTHREADING_LEESE": "1"}, None),
        ({"DTHREADING_SERVICE_HOST": "x", "KUBERNETES_SERVICE_HOST": "x"}, None),
        ({"DTHREADING_SERVER": "a:1", "KUBERNETES_SERVICE_HOST": "x"}, "DTHREADING_SERVER"),
    ],
)
def test_misspelt_variable_for_servers_is_found(variables, expected):
    with mock.patch.dict(os.environ, variables, clear=True):
        assert environment_check.misspelt_servers() == expected
