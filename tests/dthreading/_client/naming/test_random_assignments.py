# SPDX-License-Identifier: Apache-2.0
"""Compares the names that we read from the bytecode of random assignments with those that their syntax trees give.

If a new Python compiles an expression in a way that `bytecode` does not understand, this test fails. Otherwise a user's
lock would become private in silence. The expected names follow the rules of docs/names.md, and use no bytecode.
"""

import ast
import builtins
import collections
import itertools
import random
import re
import textwrap

import pytest

from dthreading._client.naming import names
from dthreading.wire.messages import Lifetime

pytestmark = pytest.mark.usefixtures("_quiet_names")

PROGRAMS_PER_SEED = 60

# The templates below are filled at random: V is a value, O a value without a lock, K a key, and N a new variable.
OTHERS = (
    "None", "True", "False", "''", "-1", "0", "1000", "2.5", "b'x'", "...", "()", "(1, 2)", "[]", "{}", "{1, 2, 3}",
    "[1, 2, 3]", "YES", "NO", "YES or O", "NO or O", "YES and O", "NO and O", "not O", "O if YES else O",
    "O if NO else O", "O if not YES else O", "O if NO is None else O", "O if NO is not None else O", "-YES", "+YES",
    "~YES", "YES + 1", "NO < YES < 2", "YES < NO < 2", "O is O", "O in TWO", "TWO[0]", "TWO[1:]", "TWO[::-1]",
    "TWO[NO:YES]", "box.real", "TWO.count(O)", "drop(O, key=O)", "drop(*TWO, **{'key': O})", "f'{O!r:>{YES}} and {O}'",
    "t'{O} and {O!s:2}'", "'%s' % (O,)", "lambda: O", "lambda n=O, *, k=O: n", "(N := O)", "[O, *TWO]", "{YES, *TWO}",
    "{1: O, **{}}", "[n for n in TWO]", "[n for n in TWO if n]", "[m + n for m in TWO if not m for n in TWO]",
    "[[m for m in TWO] for n in TWO]", "[lambda: n for n in TWO]", "{n for n in TWO}", "{n: m for n, m in [TWO]}",
    "(n for n in TWO)", "any(n for n in TWO)", "all(n for n in TWO)", "tuple(n for n in TWO)", "list(n for n in TWO)",
    "set(n for n in TWO)", "AssertionError",
)  # fmt: skip
WRAPPERS = (
    "V if YES else O", "O if NO else V", "V if NO else V", "V if not YES else V", "NO or V", "YES and V",
    "YES and L or O", "[V]", "[V, V]", "[V, V, O]", "(V, V)", "[L, *TWO, L]", "(*TWO, L)", "{K: V}", "{K: V, K: V}",
    "{**{K: L}, K: L}", "[L for n in TWO]", "[L for n in TWO if n]", "[L for m in TWO for n in TWO]",
    "[[L for m in TWO] for n in TWO]", "[(n, L) for n in TWO]", "{n: L for n in TWO}", "tuple(L for n in TWO)",
    "list(L for n in TWO)", "list([L, L] for n in TWO)", "tuple([V, V])", "list((V, V))", "[*(L for n in TWO)]",
    "[*[L, L], L]", "dict(a=V, b=V)", "dict(a=L, **{'b': L})", "dict({K: V})", "dict((n, L) for n in TWO)",
    "drop(V)", "drop(key=V)", "drop(*(L for n in TWO))", "[L][0]", "L.real", "L is None", "{L}",
    f"[{'L, ' * 35}]", f"({'L, ' * 35})", f"{{{'K: L, ' * 20}}}",
    "frozendict(a=V, b=V)", "frozendict({n: L for n in TWO})",
)  # fmt: skip
ASSIGNMENTS = (
    "N = V", "N: int = V", "N = N = V", "box.real = N = V", "N = box.real = V", "(N := V)", "N, N = V, V",
    "N, N = V, O", "N, N = O, V", "N, N, N = V, O, V", "N, N, N, N = V, O, V, O", "[N, N] = [V, V]",
    "N, (N, N) = V, (V, O)", "box.real, N = V, V", "N, N = N, N = V, V", "N = N, N = L, O", "N, *N = V, V, O",
    "*N, N = V, O, V", "N, N, N = V, *TWO", "N, N, N, N = *TWO, V, O", f"{'N, ' * 35} = {'L, ' * 35}",
)  # fmt: skip
BLOCKS = (
    "{}", "{}", "if YES:\n{}", "if NO:\n    pass\nelse:\n{}", "try:\n{}\nfinally:\n    pass",
    "try:\n    1 / NO\nexcept ZeroDivisionError:\n{}", "with memoryview(b''):\n{}", "class Class:\n{}",
)  # fmt: skip


def random_program(rng):
    """Returns a module with a few assignments. Its locks are written `Made(1)`, `Made(2)` and so on."""
    numbers = itertools.count(1)

    def fill(template, depth):
        def replacement(match):
            if match[0] == "N":
                return f"v{next(numbers)}"
            if match[0] == "K":
                return str(next(numbers))
            if match[0] == "O":
                return f"({fill(rng.choice(OTHERS), depth - 1)})" if depth >= 0 else "None"
            if match[0] == "L" or depth <= 0 or rng.random() < 0.4:
                return f"Made({next(numbers)})"
            return f"({fill(rng.choice(WRAPPERS), depth - 1)})"

        return re.sub(r"\b[VOKNL]\b", replacement, template)

    statements = []
    for _ in range(rng.randint(1, 2)):
        block, assignment = rng.choice(BLOCKS), fill(rng.choice(ASSIGNMENTS), 2)
        statements.append(assignment if block == "{}" else block.format(textwrap.indent(assignment, "    ")))
    if rng.random() < 0.05:  # the instructions then need EXTENDED_ARG
        statements.insert(0, " = ".join(f"filler{n}" for n in range(300)) + " = 0")
    return "\n".join(statements)


def locks_in(node):
    """Returns the locks in an expression's value, by number, each with the types of the collections around it."""

    def inside(kind, elements):
        return {number: [*kinds, kind] for element in elements for number, kinds in elements_of(element).items()}

    def elements_of(element):
        if isinstance(element, ast.Starred):
            return {number: kinds[:-1] for number, kinds in locks_in(element.value).items()}
        return locks_in(element)

    locks = {}
    match node:
        case ast.Call(ast.Name("Made"), [ast.Constant(number)]):
            locks = {number: []}
        case ast.IfExp(_, body, orelse):
            locks = locks_in(body) | locks_in(orelse)
        case ast.BoolOp(_, values):
            locks = {number: kinds for value in values for number, kinds in locks_in(value).items()}
        case ast.List(elements) | ast.Tuple(elements):
            locks = inside(list if isinstance(node, ast.List) else tuple, elements)
        case ast.ListComp(element) | ast.GeneratorExp(element):
            locks = inside(list, [element])
        case ast.DictComp(_, value):
            locks = inside(dict, [value])
        case ast.Dict(keys, values):
            locks = inside(
                dict, [value if key else ast.Starred(value) for key, value in zip(keys, values, strict=True)]
            )
        case ast.Call(ast.Name("list" | "tuple" as kind), [argument]):
            locks = inside(getattr(builtins, kind), [ast.Starred(argument)])
        case ast.Call(ast.Name("dict" | "frozendict"), [ast.GeneratorExp(ast.Tuple([_, value]))]):
            locks = inside(dict, [value])
        case ast.Call(ast.Name("dict" | "frozendict"), [argument]):
            locks = locks_in(argument)
        case ast.Call(ast.Name("dict" | "frozendict"), [], keywords):
            locks = inside(dict, [word.value if word.arg else ast.Starred(word.value) for word in keywords])
    return locks


def bindings(target, value):
    """Yields each variable of an assignment's target, with the expression that it gets."""
    if isinstance(target, ast.Name):
        yield target.id, value
    elif isinstance(target, ast.Tuple | ast.List):
        values = [each for node in value.elts for each in ([None, None] if isinstance(node, ast.Starred) else [node])]
        for index, element in enumerate(target.elts):
            if isinstance(element, ast.Starred):
                end = index + len(values) - len(target.elts) + 1
                values[index:end] = [ast.List(values[index:end])]
            yield from bindings(element.value if isinstance(element, ast.Starred) else element, values[index])


def expected_names(source):
    """Returns the variable of each lock that is shared, by its number, and the type of its table or None."""
    direct, in_tables = {}, {}
    for statement in ast.parse(source).body:
        prefix = "Class." if isinstance(statement, ast.ClassDef) else ""
        for node in ast.walk(statement):
            if not isinstance(node, ast.Assign | ast.AnnAssign | ast.NamedExpr):
                continue
            for target in node.targets if isinstance(node, ast.Assign) else [node.target]:
                for variable, value in bindings(target, node.value):
                    for number, kinds in locks_in(value).items():
                        if not kinds:
                            direct.setdefault(number, (prefix + variable, None))
                        elif not prefix and (kinds in ([dict], [tuple]) or set(kinds) == {list}):
                            in_tables[number] = variable, kinds[0]
    return in_tables | direct


def run(source):
    """Executes the module, and returns the number and the name of each lock, in the order in which they were made."""
    made = []

    class Made:
        _dthreading_kind = "Lock"
        real = None

        def __init__(self, number):
            # This is the order in which `choose_name` asks.
            is_private = names.private_site(1, "Lock") is not None
            made.append((number, self, None if is_private else names.name_for(self, "Lock", excludes=True)))

    module = {"__name__": "shop", "__file__": "/app/shop.py", "Made": Made, "drop": lambda *_, **__: None}
    module |= {"YES": 1, "NO": 0, "TWO": [0, 1], "box": type("Box", (), {"real": 0})}
    exec(compile(source, module["__file__"], "exec"), module)
    final = [(number, named and named.final()) for number, _, named in made]
    return [(number, named.text if named and named.lifetime is Lifetime.AUTOMATIC else None) for number, named in final]


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.filterwarnings("ignore::SyntaxWarning")
def test_names_of_random_assignments_agree_with_the_syntax_tree(seed):
    rng = random.Random(seed)
    for _ in range(PROGRAMS_PER_SEED):
        source = random_program(rng)
        expected, sizes = expected_names(source), collections.Counter()
        for number, name in run(source):
            variable, table = expected.get(number, (None, None))
            if variable is None:
                assert name is None, f"Made({number}) in\n{source}"
                continue
            suffix = {None: "", dict: r"\[[0-9a-f]{32}\]"}.get(table, rf"\[{sizes[variable]}\]")
            sizes[variable] += 1
            assert re.fullmatch(rf"shop\.{variable}{suffix}", str(name)), f"Made({number}) is {name} in\n{source}"
