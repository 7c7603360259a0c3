# SPDX-License-Identifier: Apache-2.0
"""Loop detection in module bytecode, checked on random programs against their source and their execution."""

import ast
import contextlib
import random
import sys
import textwrap

import pytest

from dthreading._client.naming.bytecode import inside_loop, store_after

pytestmark = pytest.mark.usefixtures("_quiet_names")

BLOCKS = (
    "if flag():\n{}\nelse:\n{}",
    "for _ in range(2):\n{}\n{}",
    "for _ in range(2):\n{}\nelse:\n{}",
    "count = 2\nwhile count:\n    count -= 1\n{}\n{}",
    "try:\n{}\nexcept ValueError:\n{}",
    "try:\n{}\nexcept ValueError:\n    pass\nelse:\n{}",
    "try:\n{}\nfinally:\n{}",
    "with quiet():\n{}\n{}",
)
LEAVES = ("made = Made()", "made = Made()", "fail()", "other = 1", "if flag():\n    {jump}")
JUMPS = ("break", "continue")


def program(rng, depth, *, in_loop):
    """The source of some random statements."""
    lines = []
    for _ in range(rng.randint(1, 3)):
        if depth and rng.random() < 0.6:
            block = rng.choice(BLOCKS)
            loops = block.startswith(("for", "count"))
            first = program(rng, depth - 1, in_loop=in_loop or loops)
            second = program(rng, depth - 1, in_loop=in_loop)
            if block.endswith("{}\n{}"):  # the statements after the block are outside it
                lines.append(block.format(textwrap.indent(first, "    "), second))
            else:
                lines.append(block.format(textwrap.indent(first, "    "), textwrap.indent(second, "    ")))
        else:
            leaf = rng.choice(LEAVES)
            lines.append(leaf.format(jump=rng.choice(JUMPS if in_loop else ("pass",))))
    return "\n".join(lines)


def lines_in_loops(text):
    """The lines in the bodies of `for` and `while`, according to the source."""
    return {
        line
        for loop in ast.walk(ast.parse(text))
        if isinstance(loop, ast.For | ast.While)
        for statement in loop.body
        for line in range(statement.lineno, (statement.end_lineno or 0) + 1)
    }


class Quiet:
    def __enter__(self):
        return self

    def __exit__(self, *error):
        return True


@pytest.mark.parametrize("seed", range(100))
@pytest.mark.filterwarnings("ignore:.* in a 'finally' block:SyntaxWarning")
def test_loop_detection_on_random_programs(seed):
    """A call outside all loops is never reported as in a loop, and a call that runs twice always is."""
    rng = random.Random(seed)
    text = program(rng, 3, in_loop=False)
    looped, seen = lines_in_loops(text), {}

    class Made:
        def __init__(self):
            frame = sys._getframe(1)
            place = frame.f_lineno, frame.f_lasti
            assert store_after(frame.f_code, frame.f_lasti).target == "made"
            is_looped = inside_loop(frame.f_code, frame.f_lasti)
            assert frame.f_lineno in looped or not is_looped, f"line {frame.f_lineno} of\n{text}"
            seen[place] = seen.get(place, 0) + 1
            assert is_looped or seen[place] == 1, f"line {frame.f_lineno} of\n{text}"

    def fail():
        if rng.random() < 0.3:
            raise ValueError

    scope = {"Made": Made, "fail": fail, "flag": lambda: rng.random() < 0.5, "quiet": Quiet}
    with contextlib.suppress(ValueError):
        exec(compile(text, "program", "exec"), scope)
