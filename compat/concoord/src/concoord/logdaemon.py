# SPDX-License-Identifier: Apache-2.0
"""`python -m concoord.logdaemon`: prints what network loggers send, each line with the time of its arrival."""

import argparse
import asyncio
import contextlib
import sys
import time
from typing import Final

from concoord.utils import own_address

LINE_BYTES_MAX: Final = 64 * 1024
"""Anyone may connect, so a longer line closes the connection."""


async def _print_lines(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError, ValueError):
        async for line in reader:
            text = line.decode(errors="replace").rstrip()
            print(time.asctime(), "".join(one if one.isprintable() else " " for one in text), flush=True)


async def _serve(address: str, port: int) -> None:
    server = await asyncio.start_server(_print_lines, address, port, limit=LINE_BYTES_MAX)
    print("log daemon ready at {}:{}".format(*server.sockets[0].getsockname()), flush=True)
    await asyncio.Event().wait()


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m concoord.logdaemon", description="Prints the lines of loggers.")
    parser.add_argument("-a", "--addr", help="where to listen (default: the address of this machine's name)")
    parser.add_argument("-p", "--port", type=int, default=12000, help="(default 12000)")
    chosen = parser.parse_args()
    try:
        with contextlib.suppress(KeyboardInterrupt):
            asyncio.run(_serve(chosen.addr or own_address(), chosen.port))
    except (OSError, OverflowError) as error:
        sys.exit(f"logdaemon: {error}")


if __name__ == "__main__":
    main()
