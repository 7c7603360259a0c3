# SPDX-License-Identifier: Apache-2.0
"""Lets a command print any text, whatever the encoding of its standard output."""

import codecs
import io
import sys

__all__ = ["escape_unencodable_output"]


def escape_unencodable_output() -> None:
    """Makes `sys.stdout` escape the characters that its encoding lacks, instead of raising UnicodeEncodeError.

    This matters mostly on Windows, where output to a pipe or a file uses a legacy code page.
    """
    output = sys.stdout
    if isinstance(output, io.TextIOWrapper) and codecs.lookup(output.encoding).name != "utf-8":
        output.reconfigure(errors="backslashreplace")
