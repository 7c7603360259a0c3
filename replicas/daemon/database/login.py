# SPDX-License-Identifier: Apache-2.0
"""Reads the database's user and password again from the file of `--config`, so that they can change without a restart.

libpq does the same by itself for its password file.
"""

import re
from pathlib import Path
from typing import Final

from replicas.daemon.database.parameters import ConnectionParameters, parse_connection_string
from replicas.daemon.process.exits import FatalError
from replicas.daemon.process.log_output import log
from replicas.daemon.settings.address import BadOptions
from replicas.daemon.settings.option_table import read_file

__all__ = ["Login"]

LOGIN_KEYS: Final = frozenset({"user", "password", "passfile", "sslpassword"})
"""Includes the user, since some secret managers alternate between two roles."""


class Login:
    """The latest usable values of `LOGIN_KEYS`.

    Args:
        url: the connection string with which the server has started.
        config: the file that it came from; None if there is none that can be read again.

    """

    def __init__(self, url: str, config: Path | None) -> None:
        self._config = config
        self._latest = parse_connection_string(url)
        self._logged_problem = ""

    def applied_to(self, parameters: ConnectionParameters) -> ConnectionParameters:
        """Reads the file, and returns a copy of the parameters with its login."""
        if self._config is None:
            return parameters
        problem = self._reload()
        if problem and problem != self._logged_problem:
            log.warning("%s %s; the database's former password stays in use", self._config, problem)
        self._logged_problem = problem
        login = {key: value for key, value in self._latest.items() if key in LOGIN_KEYS}
        return {key: value for key, value in parameters.items() if key not in LOGIN_KEYS} | login

    def _reload(self) -> str:
        """Returns why the file cannot be used; "" if its login was taken."""
        try:
            current = parse_connection_string(read_file(str(self._config))["database"])
        except BadOptions as error:  # its text may quote a misplaced password, so only the line number is shown
            line = re.search(r"at line \d+", str(error))
            return f"is not valid TOML {line[0]}" if line else "cannot be read, or has an invalid setting"
        except FatalError, KeyError:
            return "has no valid connection string as `database`"
        if _destination(current) != _destination(self._latest):  # our database must not be sent another's password
            return "names another host or database, which needs a restart"
        self._latest = current
        return ""


def _destination(parameters: ConnectionParameters) -> list[str | None]:
    database = parameters.get("dbname") or parameters.get("user")  # libpq's default
    return [database, *map(parameters.get, ("host", "hostaddr", "port", "service"))]
