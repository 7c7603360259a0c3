# SPDX-License-Identifier: Apache-2.0
"""The server: `dthreading-server` and all that a replica is made of."""

__version__ = "0.16.0"
"""That of the distribution `dthreading`, which both packages belong to: the server compares them before it starts."""
