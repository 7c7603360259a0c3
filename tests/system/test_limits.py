# SPDX-License-Identifier: Apache-2.0
"""What programs hear at the limits of a group."""

from __future__ import annotations

from pathlib import Path

from tests.system.programs import Programs, home_of_a_user, without_a_group

SMALL = "from dthreading.wire import limits; limits.SESSIONS_MAX = 1; from replicas.cli import main; main()"


def test_one_session_too_many_is_told_and_gets_in_when_there_is_room(tmp_path: Path) -> None:
    with home_of_a_user() as home, Programs(without_a_group(home), tmp_path) as start:
        address = f"unix:{home}/socket"
        start.run(["-c", SMALL, "--memory", "--listen", address]).hears()
        start.environment["DTHREADING_SERVERS"] = address
        first = start("say(threading.Lock(name='a').acquire())\ntold()", script="first")
        first.hears("True")
        second = start("""
            while True:
                try:
                    say(threading.Lock(name="b").acquire())
                    break
                except threading.LimitExceeded as error:
                    say("sessions_max" in str(error) and "refused")
                    told()
        """)
        second.hears("refused")
        first.tell()
        first.ends()
        second.tell()
        while (said := second.hears()) == "refused":  # the end of the first may not be in the log yet
            second.tell()
        assert said == "True"
