# SPDX-License-Identifier: Apache-2.0
"""The packages and commands of ConCoord 1.1, over the public interface of dthreading.

main, replica, console   the command `concoord`; how it becomes a `dthreading-server`; what reads that one's log
proxygenerator           `concoord object`, with `safetychecker`; it also writes `proxy/` when the wheel is built
*clientproxy             the four kinds of proxy, which reach their group by `connection`
hosted                   the one replicated class, whose state is a `rendezvous`: the user's object and its waiters
object, threadingobject  ready-made objects, and the locks that objects have inside
utils, logdaemon         loggers, and where they send their lines
"""
