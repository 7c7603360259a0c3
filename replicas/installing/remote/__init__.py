# SPDX-License-Identifier: Apache-2.0
"""`dthreading up`: a group on other hosts, made and looked after over the user's own `ssh`.

Nothing is remembered on the user's machine: the hosts say what they have, and the group says who its members are. The
group is asked from one of its hosts, so ssh is all that has to get there.
"""
