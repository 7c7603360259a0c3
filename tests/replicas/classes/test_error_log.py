# SPDX-License-Identifier: Apache-2.0
"""The errors of methods that have no caller."""

from unittest.mock import Mock

from replicas.classes.timers import ErrorLog


def test_syntax_error_is_logged_with_its_type_and_message() -> None:
    error = SyntaxError("invalid syntax", ("<unknown>", 1, 3, "1 +"))
    error.add_note("a note")
    errors = ErrorLog(Mock(place_of=lambda _: ("shop", 7)))
    errors.log_exception(error)
    assert errors.last == "SyntaxError: invalid syntax (shop, line 7)"
