# SPDX-License-Identifier: Apache-2.0
"""`dthreading-server`: from the command line to a running replica, and from its end to an exit code.

Nothing happens at import. `main` reports a bad start in one sentence and exit code 2, not in a traceback.
"""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Final

import dthreading
import replicas
from replicas.daemon.process.distribution import foreign_package, version
from replicas.daemon.process.exits import ExitCode, FatalError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from replicas.daemon.settings.options import Options

__all__ = ["ExitCode", "main", "version"]

INTERRUPTED: Final = 130
"""The shell's exit code for SIGINT. A server that is asked to stop, and does, exits with 0."""


def main(argv: Sequence[str] | None = None) -> int:
    """Run one replica until it is asked to stop; returns an `ExitCode`."""
    if not __debug__:
        return _refuse("python -O and PYTHONOPTIMIZE remove the checks that keep the group safe; start it without them")
    _take_standard_descriptors()
    # Compare the packages' own versions first: reading the distribution's metadata takes a twentieth of a start.
    foreign = foreign_package() if getattr(replicas, "__version__", None) != dthreading.__version__ else None
    if foreign:
        return _refuse(foreign)
    from replicas.daemon.settings import options  # noqa: PLC0415 - nothing of the server at import

    words = list(sys.argv[1:] if argv is None else argv)
    if words[:1] in (["install"], ["uninstall"]):
        return _install(*words)
    try:
        chosen = options.parse(words, os.environ)
    except options.BadOptions as error:
        return _refuse(str(error))
    try:
        return _offline(chosen) if chosen.is_offline else _serve(chosen)
    except options.BadOptions as error:
        return _refuse(str(error), to_stdout=chosen.embedded)
    except FatalError as error:
        return _refuse(str(error), error.code, to_stdout=chosen.embedded)
    except KeyboardInterrupt:  # before the loop handles signals, or in an offline command
        return _refuse("interrupted", INTERRUPTED if chosen.is_offline else ExitCode.STOPPED)


def _serve(chosen: Options) -> int:
    from replicas.daemon import lifecycle  # noqa: PLC0415
    from replicas.daemon.process.log_output import log  # noqa: PLC0415

    try:
        return lifecycle.run(chosen)
    except FatalError as error:
        if chosen.embedded or error.code in {ExitCode.REFUSED, ExitCode.TAKEN}:
            raise
        log.error("%s", error)  # as a log line with a time: a running replica failed, not a command
        return error.code


def _install(verb: str, *words: str) -> int:
    from replicas.daemon.settings.address import BadOptions  # noqa: PLC0415
    from replicas.installing import command  # noqa: PLC0415

    try:
        command.run(verb, words)
    except BadOptions as error:
        return _refuse(str(error))
    except FatalError as error:
        return _refuse(str(error), error.code)
    except KeyboardInterrupt:
        return _refuse("interrupted; it can be given again", INTERRUPTED)
    return ExitCode.STOPPED


def _take_standard_descriptors() -> None:
    """Opens /dev/null on any of the descriptors 0, 1 and 2 that is closed. Otherwise the next files, such as the log,
    would get those numbers, and error messages of the interpreter or the C library would be written into them.
    """
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        pass
    os.close(descriptor)


def _offline(chosen: Options) -> int:
    from replicas.daemon import offline  # noqa: PLC0415

    try:
        offline.run(chosen)
    except OSError as error:  # no permission, for example
        return _refuse(f"{error.filename}: {error.strerror}" if error.filename else str(error))
    return ExitCode.STOPPED


def _refuse(message: str, code: int = ExitCode.REFUSED, *, to_stdout: bool = False) -> int:
    """Prints the reason to standard error. `to_stdout`: also for the program that started us, since standard error may
    be on a full disk.
    """
    from replicas.daemon.process.log_output import say  # noqa: PLC0415

    if to_stdout:
        say(f"dthreading-server: {message}", sys.stdout)
    say(f"dthreading-server: {message}", sys.stderr)
    return code


if __name__ == "__main__":
    sys.exit(main())
