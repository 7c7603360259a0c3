# SPDX-License-Identifier: Apache-2.0
"""`dthreading up`: deploys and maintains a group on other hosts, over the user's own `ssh`.

No state is kept on the user's machine: each host reports what it has, and the group reports its members. The group is
queried from one of its hosts, so only ssh has to reach them.
"""
