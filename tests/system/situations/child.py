# SPDX-License-Identifier: Apache-2.0
"""The program of the situations that need a process: `python -m tests.system.situations.child SITUATION SUBJECT...`.

It does what has to precede the import of dthreading. `in_children` does the rest.
"""

import importlib
import sys
import threading


def run(situation: str, labels: list[str]) -> None:
    in_children = importlib.import_module("tests.system.situations.in_children")
    getattr(in_children, situation)([in_children.SUBJECTS[label] for label in labels])


def run_after_main_thread(labels: list[str]) -> None:
    threading.main_thread().join()
    run("plain", labels)


def main(situation: str, *labels: str) -> None:
    if situation == "gevent":
        importlib.import_module("gevent.monkey").patch_all()
        run("plain", list(labels))
    elif situation == "eventlet":
        importlib.import_module("eventlet").monkey_patch()
        run("plain", list(labels))
    elif situation == "main_thread_ended":
        importlib.import_module("dthreading")
        threading.Thread(target=run_after_main_thread, args=[labels]).start()
    else:
        run(situation, list(labels))


if __name__ == "__main__":
    main(*sys.argv[1:])
