# SPDX-License-Identifier: Apache-2.0
"""Sends admin requests to replicas on behalf of the test's process, which is outside their network (see `group`).

A request is a line of JSON on standard input, `[SERVERS, QUERY_NAME, ARGUMENTS, TIMEOUT_S]`; all servers are asked at
once. The reply is a line with one answer for each server, or null where there is none.
"""

import json
import sys

from dthreading._client.settings import config
from dthreading.testing.groups import ask_each


def main() -> None:
    """Serves requests until the end of input."""
    for line in sys.stdin:
        servers, query_name, arguments, timeout_s = json.loads(line)
        answers = ask_each(config.current(), servers, query_name, tuple(arguments), timeout_s)
        print(json.dumps(answers, default=bytes.hex), flush=True)


if __name__ == "__main__":
    main()
