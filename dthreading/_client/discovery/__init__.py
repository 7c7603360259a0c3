# SPDX-License-Identifier: Apache-2.0
"""Finding a group: its addresses, DNS names and credentials, and starting the embedded one.

- `endpoints` tells the client's dialer which replica to try next, and when.
- `resolve` turns a server's name into addresses, and `name_servers` asks DNS for it.
- `credentials` supplies the secret or the certificates for an address.
- `embedded` has the files of the *embedded group*, the single replica that runs on this machine if no servers are set.
  `embedded_start` starts that replica.
- `intended_group` refuses to go on if the process seems to be meant for another group.
- `admin_client` sends operators' queries, and `advice` builds the commands that error messages recommend.
"""
