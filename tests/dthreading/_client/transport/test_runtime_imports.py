# SPDX-License-Identifier: Apache-2.0
"""Which modules a client loads, and when."""

from typing import Any


def test_no_imports_after_service_thread_starts(run: Any) -> None:
    """A fork during such an import would leave the child with an import that never finishes."""
    program = run("""
        loaded = set(sys.modules)
        call(target(), "acquire", (True, 1), ACQUIRE)
        say("late:", sorted(set(sys.modules) - loaded))
    """)
    program.ends(says="late: []")


SAYS = """
    from dthreading._client.process import logger as module
    from dthreading._client.process.logger import in_background, finish, logger
    module.FINISH_S = 30
    {loads}
    try:
        raise ValueError("by mistake")
    except ValueError:
        logger.warning("%d of %d", 1, 2, exc_info=True)
        logger.debug("nobody asks for this")
        with in_background():
            logger.error("no %s", "group")
    finish()
    say("logging" in sys.modules)
"""


def test_warning_text_is_same_without_logging_imported(run: Any) -> None:
    """Most short programs do not import `logging`, which would add a tenth to their running time."""
    shown = []
    for loads in ("", "import logging"):
        program = run(SAYS.format(loads=loads))
        output, errors = program.communicate(timeout=30)
        assert output == f"{bool(loads)}\n", errors
        shown.append(errors)
    assert shown[0] == shown[1]
    assert "no group" in shown[0]


def test_fork_waits_for_lazy_import(run: Any) -> None:
    """If the service thread is importing `ssl` during a fork, the child's own import of it would wait for ever."""
    program = run(
        """
        from dthreading._system.modules.lazy_import import loading

        begun, forks = threading.Event(), threading.Event()

        class Slow:
            def find_spec(self, name, path, target=None):
                if name == "colorsys":
                    begun.set()
                    forks.wait()

        def load():
            with loading():
                import colorsys

        sys.meta_path.insert(0, Slow())
        os.register_at_fork(before=forks.set)
        thread = threading.Thread(target=load)
        thread.start()
        begun.wait()
        child = os.fork()
        if not child:
            import colorsys
            os._exit(0)
        thread.join()
        say("child:", os.waitpid(child, 0)[1])
    """,
        "-W",
        "ignore::DeprecationWarning",
    )
    program.ends(says="child: 0")


def test_fork_hook_waiting_for_lazy_import_does_not_deadlock(run: Any) -> None:
    """That hook was registered before ours, so it runs after our hook has taken the import lock."""
    program = run(
        """
        def hook():
            thread = threading.Thread(target=load)
            thread.start()
            thread.join()

        os.register_at_fork(before=lambda: hook())

        from dthreading._system.modules.lazy_import import loading

        def load():
            with loading():
                import colorsys

        child = os.fork()
        if not child:
            with loading():
                os._exit(0)
        say("child:", os.waitpid(child, 0)[1])
    """,
        "-W",
        "ignore::DeprecationWarning",
    )
    program.ends(says="child: 0")
