# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the modules that query the embedded replica."""

import pytest

from dthreading._client.settings import config


@pytest.fixture
def configure(monkeypatch):
    """Gives the process these settings; by default those of the embedded group."""

    def use(servers=(), **others):
        for name in ("bind", "current"):
            monkeypatch.setattr(config, name, lambda: config.Settings(servers, **others))

    use()
    return use


@pytest.fixture
def answer_queries(monkeypatch, configure):
    """`answer_queries(module, status=...)` plays the replica, and returns a list of the queries that it has got.

    An answer that is an exception is raised.
    """

    def install(module, **answers):
        queries = []

        def ask_server(settings, server, query, arguments, timeout_s=None):
            queries.append(query)
            if isinstance(answers[query], Exception):
                raise answers[query]
            return answers[query]

        monkeypatch.setattr(module, "ask_server", ask_server)
        return queries

    return install
