# SPDX-License-Identifier: Apache-2.0
"""Which scripts count as files of tests, by their source."""

import pytest

from dthreading._client.settings.runner_script import runs_tests


@pytest.mark.parametrize(
    "source",
    [
        b"unittest.main()",
        b'if __name__ == "__main__":\n    sys.exit(pytest.main())',
        b"result = unittest.TextTestRunner().run(suite)",
        b"def main():\n    return doctest.testmod()\nif __name__ == '__main__':\n    main()",
        b"pattern = '\\d'\nunittest.main()",
    ],
)
def test_script_that_always_calls_a_runner_runs_tests(source):
    assert runs_tests(source, is_named_like_tests=False)


@pytest.mark.parametrize(
    "source",
    [
        b"if '--test' in sys.argv:\n    unittest.main()",
        b"def check():\n    pytest.main()",
        b"def main():\n    if debug:\n        doctest.testmod()\nmain()",
        b"def test_connection(): pass",
        b"class Case:\n    async def test_it(self): pass",
    ],
)
def test_tests_or_conditional_runner_count_only_in_file_named_like_tests(source):
    assert not runs_tests(source, is_named_like_tests=False)
    assert runs_tests(source, is_named_like_tests=True)


@pytest.mark.parametrize("source", [b"", b"import unittest  # unittest.main()", b"unittest.main(", b"\0"])
def test_script_without_tests_or_valid_syntax_is_a_program(source):
    assert not runs_tests(source, is_named_like_tests=True)
