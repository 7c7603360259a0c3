# SPDX-License-Identifier: Apache-2.0
"""`dthreading up`: deploys and maintains a group on other hosts, over the user's own `ssh`.

No state is kept on the user's machine: each host reports what it has, and the group reports its members. The group is
queried from one of its hosts, so only ssh has to reach them.

- `__main__.py` is the entry point, and `hosts_file.py` reads the file that lists the hosts.
- `group_commands.py` has the commands, which decide in which order the hosts are changed.
- `remote_host.py` has the steps that change one host, and `ssh.py` runs them there.
- `bundle.py` builds the archive of our code that each host gets.
- `survey.py`, `leftovers.py` and `background.py` run on the hosts. They inspect a host, stop a replica whose folder is
  gone, and run a replica without systemd.
"""
