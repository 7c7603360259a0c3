# SPDX-License-Identifier: Apache-2.0
"""Decides which source each setting comes from: an argument of `configure`, else a variable, else a `client.toml`."""

import os
from typing import Final

from dthreading._client.settings import client_file
from dthreading._client.settings.client_file import RawSetting

__all__ = ["ALL_VARIABLES", "combine", "merged", "read_files"]

ALL_VARIABLES: Final = {name: f"DTHREADING_{key.upper().replace('-', '_')}" for name, key in client_file.KEYS.items()}
"""The environment variable of each setting."""


def read_files(arguments: dict[str, object]) -> list[dict[str, RawSetting]]:
    """The settings of each `client.toml`, in the order of precedence.

    `arguments` are those of `configure`. If they or the environment name the servers, a folder that cannot be searched
    for the file causes a warning instead of an error.
    """
    has_servers = "servers" in arguments or ALL_VARIABLES["servers"] in os.environ
    return list(client_file.read_all(has_servers=has_servers).values())


def combine(arguments: dict[str, object], files: list[dict[str, RawSetting]]) -> dict[str, RawSetting]:
    """Every setting, from the arguments of `configure`, the environment, or the result of `read_files`."""
    variables = {name: RawSetting(variable, os.environ.get(variable)) for name, variable in ALL_VARIABLES.items()}
    explicit = {name: value for name, value in variables.items() if value.given is not None}
    explicit |= {name: RawSetting(name, value) for name, value in arguments.items()}
    return variables | merged([explicit, *files])  # a setting that no source has keeps its unset variable


def merged(sources: list[dict[str, RawSetting]]) -> dict[str, RawSetting]:
    """Takes each setting from the first source that has it, without mixing the credentials of different sources."""
    settings: dict[str, RawSetting] = {}
    for source in sources:
        hidden = _credentials_hidden_by(settings)
        settings = {name: value for name, value in source.items() if name not in hidden} | settings
    return settings


def _credentials_hidden_by(settings: dict[str, RawSetting]) -> set[str]:
    """The settings of later sources that would not go with the certificate or the secret in `settings`."""
    present = {name for name, value in settings.items() if value.given}  # an empty value is no credential
    if "tls_cert" in present:
        return {"tls_key"}
    if "secret" in present:
        return {"tls_cert", "tls_key", "tls_ca"}
    return set()
