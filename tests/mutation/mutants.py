"""Generate the mutants of each function from its syntax tree.

A mutant replaces one expression with another. Redundant mutants are omitted: `a and b` without `a`
is generated, so `a or b` is not, because a test that detects the first also detects the second.
"""

import ast
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

BOUNDS = {ast.Lt: ast.LtE, ast.LtE: ast.Lt, ast.Gt: ast.GtE, ast.GtE: ast.Gt}
OPPOSITES = {
    **{ast.Eq: ast.NotEq, ast.In: ast.NotIn, ast.Is: ast.IsNot},
    **{ast.NotEq: ast.Eq, ast.NotIn: ast.In, ast.IsNot: ast.Is},
}
OPPOSITE = {"comparison flipped", "not dropped"}
# Assertions and human-readable messages are not mutated.
NOT_RULES = (ast.Assert, ast.Raise, ast.JoinedStr)
Function = ast.FunctionDef | ast.AsyncFunctionDef
Change = tuple[str, ast.expr, ast.expr]


@dataclass(frozen=True, slots=True)
class Mutant:
    """`function`, the outermost one, with `old` replaced by `new`."""

    function: str
    kind: str
    old: ast.expr
    new: ast.expr
    lines: range  # a test that runs none of these lines cannot notice the mutant

    def __str__(self) -> str:
        change = f"{ast.unparse(self.old)} -> {ast.unparse(self.new)}"
        return f"{self.old.lineno}: {self.function}: {self.kind}: {change}"


def mutants(tree: ast.Module) -> list[Mutant]:
    """Return every mutant of every function and method in `tree`, in the order of the text."""
    decided = {id(test) for node in ast.walk(tree) for test in _decided(node)}
    return [
        Mutant(name, kind, old, new, range(statement.lineno, (old.end_lineno or 0) + 1))
        for name, function in _functions(tree.body)
        for statement, node in _inside(function)
        for kind, old, new in _changes(node)
        if kind not in OPPOSITE or id(old) not in decided
    ]


def break_tree(tree: ast.Module, mutant: Mutant) -> None:
    """Apply the mutant to `tree`, in which it was found."""

    class Replace(ast.NodeTransformer):
        def visit(self, node: ast.AST) -> ast.AST:
            return mutant.new if node is mutant.old else self.generic_visit(node)

    ast.copy_location(mutant.new, mutant.old)
    ast.fix_missing_locations(Replace().visit(tree))


def _functions(body: Sequence[ast.stmt], prefix: str = "") -> Iterator[tuple[str, Function]]:
    for node in body:
        if isinstance(node, ast.ClassDef):
            yield from _functions(node.body, f"{prefix}{node.name}.")
        elif isinstance(node, Function):
            yield prefix + node.name, node


def _inside(
    parent: ast.AST, statement: ast.stmt | None = None
) -> Iterator[tuple[ast.stmt, ast.AST]]:
    """Yield each node that runs when `parent` does, with its statement."""
    children = parent.body if isinstance(parent, Function) else ast.iter_child_nodes(parent)
    for node in children:
        if not isinstance(node, NOT_RULES):
            its = node if isinstance(node, ast.stmt) else statement
            assert its is not None, "a function consists of statements"
            yield its, node
            yield from _inside(node, its)


def _decided(node: ast.AST) -> list[ast.expr]:
    """Return the expressions in `node` that decide what happens next."""
    match node:
        case ast.If(test=test) | ast.IfExp(test=test) | ast.match_case(guard=ast.expr() as test):
            return [test]
        case ast.comprehension(ifs=tests) | ast.BoolOp(values=tests):
            return tests
    return []


def _changes(node: ast.AST) -> Iterator[Change]:
    match node:
        case ast.BoolOp(op=join, values=values):
            for value in values:
                rest = [other for other in values if other is not value]
                yield "operand dropped", node, ast.BoolOp(join, rest) if len(rest) > 1 else rest[0]
        case ast.Compare(left=left, ops=ops, comparators=others):
            for number, op in enumerate(ops):
                for kind, table in (("bound moved", BOUNDS), ("comparison flipped", OPPOSITES)):
                    if type(op) in table:
                        new = [*ops[:number], table[type(op)](), *ops[number + 1 :]]
                        yield kind, node, ast.Compare(left, new, others)
        case ast.UnaryOp(op=ast.Not(), operand=operand):
            yield "not dropped", node, operand
        case ast.Constant(value=bool() as value):
            yield "constant changed", node, ast.Constant(not value)
        case ast.Constant(value=int() as value):
            yield "constant changed", node, ast.Constant(value + 1)
        case ast.Call(func=ast.Name("min" | "max"), args=[_, _] as both, keywords=[]):
            for one in both:
                yield "limit dropped", node, one
        case ast.Call(func=ast.Name("min" | "max" as end), args=[_]):
            other = ast.Name({"min": "max", "max": "min"}[end], ast.Load())
            yield "other end", node, ast.Call(other, node.args, node.keywords)
        case ast.Expr(value=ast.Call() | ast.YieldFrom() | ast.Await() as value):
            # The call stays in the source, so that a generator remains a generator.
            yield "call dropped", value, ast.BoolOp(ast.And(), [ast.Constant(False), value])
        case _:
            for test in _decided(node):
                # For `a and b`, dropping an operand is more informative than "always true".
                joined = test.op if isinstance(test, ast.BoolOp) else None
                if not isinstance(joined, ast.Or):
                    yield "never true", test, ast.Constant(False)
                if not isinstance(joined, ast.And):
                    yield "always true", test, ast.Constant(True)
