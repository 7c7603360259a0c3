# SPDX-License-Identifier: Apache-2.0
"""Which scripts count as files of tests, by their source."""

import pytest

from dthreading._client.settings.runner_script import only_runs_tests, runs_tests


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


@pytest.mark.parametrize(
    ("stem", "signature", "is_test"),
    [
        ("testimonials", "testimonials_of(customer)", False),
        ("contests", "testify(self, witness, /)", False),
        ("testament", "testator(*, name)", False),
        ("testlocks", "testacquire(self, times=1)", True),
        ("testlocks", "testAcquire(lock)", True),
        ("lock_tests", "testacquire(lock)", True),
    ],
)
def test_function_that_needs_arguments_counts_only_with_test_as_a_word(stem, signature, is_test):
    assert runs_tests(f"def {signature}: pass".encode(), is_named_like_tests=True, stem=stem) == is_test


@pytest.mark.parametrize(
    "source",
    [
        b"prepare()\nsys.exit(pytest.main([\n    os.getcwd()]))",
        b"result = TextTestRunner().run(suite())\nprint(result.wasSuccessful())",
        b"runner = TextTestRunner()\nrunner.run(suite())",
        b"def main():\n    return doctest.testmod()\nraise SystemExit(main())",
    ],
)
def test_script_that_only_reports_after_its_runner_is_beyond_doubt(source):
    assert only_runs_tests(source, "check", is_runner_active=False)


@pytest.mark.parametrize("rest", [b"; serve()", b"\napp.run()", b"\nwith lock: print(1)"])
def test_script_that_works_after_its_runner_is_doubtful_unless_named_for_tests(rest):
    assert not only_runs_tests(b"doctest.testmod()" + rest, "shop", is_runner_active=True)
    assert only_runs_tests(b"doctest.testmod()" + rest, "test_shop", is_runner_active=False)


@pytest.mark.parametrize("is_active", [False, True])
def test_script_without_known_runner_is_doubtful_unless_one_is_active(is_active):
    assert only_runs_tests(b"def test_it(): pass", "test_shop", is_runner_active=is_active) == is_active
