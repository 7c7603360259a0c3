# SPDX-License-Identifier: Apache-2.0
"""The command `concoord`: its arguments and its error messages."""

import argparse
import getpass
import importlib.util
import inspect
import sys
from pathlib import Path

from concoord import classes, proxygenerator, replica, route53, safetychecker
from dthreading import DThreadingError


def parser() -> argparse.ArgumentParser:
    """Returns the parser for the commands and their options."""
    whole = argparse.ArgumentParser(prog="concoord", epilog="The manual: `dthreading docs concoord`.")
    commands = whole.add_subparsers(required=True, metavar="COMMAND")

    add = (command := commands.add_parser("replica", help="start a replica")).add_argument
    command.set_defaults(run=replica.run)
    add("-a", "--addr", help="where it listens (default: the address of this machine's name)")
    add("-p", "--port", type=int, help="its port (default: the first free one from 14000 on)")
    add("-b", "--boot", dest="bootstrap", help="join the group of this HOST:PORT or domain name")
    add("-o", "--objectname", required=True, help="module.Class, which PYTHONPATH leads to")
    add("-l", "--logger", default="", help="send the log to the log daemon at this HOST:PORT, too")
    add("-n", "--domainname", dest="domain", help="answer DNS for this name with the replicas")
    add("-r", "--route53", action="store_true", help="keep the records of -n in its hosted zone at Amazon instead")
    add("-w", "--writetodisk", action="store_true", help="keep the state on disk; all replicas or none")
    add("-d", "--debug", action="store_true", help="log more")

    add = (command := commands.add_parser("object", help="write the proxy of a class")).add_argument
    command.set_defaults(run=_write_proxy)
    add("-o", "--objectname", required=True, help="module.Class, which PYTHONPATH leads to")
    add("-t", "--token", metavar="SECURITYTOKEN", help="replicas that start from now on refuse proxies without it")
    kinds = "0: basic, 1: blocking, 2: client-side batching, 3: server-side batching"
    add("-p", "--proxytype", type=int, choices=range(len(proxygenerator.KINDS)), default=0, help=kinds)
    add("-s", "--safe", action="store_true", help="refuse a module that does more than compute")
    add("-v", "--verbose", action="store_true", help="say what is done")

    for name, variable in route53.VARIABLES.items():
        command = commands.add_parser(name, help=f"keep {variable} for replicas with -r")
        command.set_defaults(run=_keep_credential, variable=variable)
        command.add_argument("value", metavar=variable, nargs="?", help="(default: it is asked for)")
    return whole


def main() -> int:
    chosen = parser().parse_args(sys.argv[1:] or ["--help"])
    try:
        chosen.run(chosen)
    except (ValueError, OSError, SyntaxError, DThreadingError) as error:
        print(f"concoord: {error}", file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130
    return 0


def _write_proxy(chosen: argparse.Namespace) -> None:
    if chosen.safe:
        _check_safety(chosen.objectname.rpartition(".")[0], verbose=chosen.verbose)
    cls = classes.load(chosen.objectname)
    file, path = inspect.getfile(cls), proxygenerator.path_of(cls)
    if path.exists() and b"ClientProxy" not in path.read_bytes():
        raise ValueError(f"{path} is there and is no proxy: move it away")
    for line in sorted(set(proxygenerator.cut_short(Path(file).read_bytes()))):
        print(f"{file}:{line}: warning: when this call has to wait, the rest of the method is not run", file=sys.stderr)
    path.write_text(proxygenerator.proxy_of(cls, chosen.proxytype, chosen.token), encoding="utf-8")
    if chosen.verbose:
        print(f"methods of {cls.__name__}: {', '.join(classes.methods_of(cls))}")
    print(f"wrote {path}")


def _check_safety(module: str, *, verbose: bool) -> None:
    """Checks a module before it is imported, since importing runs it."""
    try:
        spec = importlib.util.find_spec(module)
    except ImportError, ValueError:
        return  # `load` reports the error
    if spec is not None and spec.origin is not None:
        flaws = [
            f"\n{spec.origin}:{line}: {how}"
            for line, how in sorted(safetychecker.flaws(Path(spec.origin).read_bytes()))
        ]
        if flaws:
            raise ValueError(f"{module} is not safe:{''.join(flaws)}")
        if verbose:
            print(f"{spec.origin} is safe")


def _keep_credential(chosen: argparse.Namespace) -> None:
    value = chosen.value or (getpass.getpass(f"{chosen.variable}: ") if sys.stdin.isatty() else sys.stdin.read())
    if not value.strip():
        raise ValueError(f"{chosen.variable} is empty")
    print(f"{chosen.variable} is kept in {route53.keep(chosen.variable, value.strip())}")


if __name__ == "__main__":
    sys.exit(main())
