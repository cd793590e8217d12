"""Random queries whose rows the SQL standard determines, as trees that can be shrunk.

A query means the same in DuckDB and in both of Granary's dialects. So it avoids what `differences.py` lists, every sort
says where nulls go, and whatever depends on an order is ordered by unique columns.
"""

import dataclasses
import random

INT, DOUBLE, TEXT, BOOLEAN, TIME, DATE, DECIMAL, LIST = "bigint double varchar boolean timestamp date decimal list".split()
SCALARS = [INT, INT, INT, DOUBLE, TEXT, TEXT, BOOLEAN, TIME, DATE, DECIMAL]
TABLES = ["a", "b", "c"]
WORDS = ["", "a", "ab", "B", "b_", "ba", "c%"]
TIMES = [f"2024-{day} {time}" for day in ["01-31", "02-28", "02-29", "03-01", "03-31"] for time in ["00:00:00", "18:30:00"]]
COMPARISONS = ["=", "=", "<>", "<", "<=", ">", ">="]


@dataclasses.dataclass(frozen=True)
class Node:
    """A part of a query. A shrinker may replace it by one of `simpler`, or by a part inside of it that has its `kind`."""

    parts: tuple
    kind: str | None = None
    simpler: tuple = ()
    # A value that Flight SQL sends as a parameter, in a tuple of one.
    parameter: tuple = ()

    def text(self, parameters=None):
        """Tables are written `@a`. With a list for `parameters`, these are written `?` and added to it."""
        if self.parameter and parameters is not None:
            parameters.extend(self.parameter)
            return "?"
        return "".join(part if isinstance(part, str) else part.text(parameters) for part in self.parts)

    def descendants(self):
        for part in self.parts:
            if isinstance(part, Node):
                yield part
                yield from part.descendants()

    def smaller(self):
        """The trees in which one part is simpler, outer parts first."""
        yield from self.simpler
        yield from (part for part in self.descendants() if self.kind and part.kind == self.kind)
        for at, part in enumerate(self.parts):
            for replacement in part.smaller() if isinstance(part, Node) else ():
                yield dataclasses.replace(self, parts=(*self.parts[:at], replacement, *self.parts[at + 1 :]))


def node(template, *children, kind=None):
    """Fills each `{}` of a template."""
    texts = template.split("{}")
    parts = [part for pair in zip(texts, [*children, ""], strict=True) for part in pair]
    return Node(tuple(parts), kind, (Node((SIMPLEST[kind],), kind),) if kind in SIMPLEST else ())


SIMPLEST = {INT: "1", DOUBLE: "1e0", TEXT: "'a'", BOOLEAN: "true", DATE: "DATE '2024-03-01'", TIME: f"TIMESTAMP '{TIMES[0]}'"}
NOTHING = Node(())


def optional(template, *children):
    return dataclasses.replace(node(template, *children), simpler=(NOTHING,))


def listed(items):
    """Items with commas between them, of which a shrinker may drop all but the first."""
    return Node((items[0], *(optional(", {}", item) for item in items[1:])))


@dataclasses.dataclass
class Scope:
    """The columns that an expression can use, as (text, type), and columns that together tell the rows apart."""

    columns: list
    order: list

    def __add__(self, other):
        return Scope(self.columns + other.columns, self.order + other.order)


# The forms of expressions: a template and the types of its arguments.
FORMS = {
    INT: [
        ("({} + {})", INT, INT), ("({} - {})", INT, INT), ("({} * {})", INT, INT), ("({} % 3)", INT), ("({} / 2)", INT),
        ("(- {})", INT), ("abs({})", INT), ("length({})", TEXT), ("CAST(floor({}) AS bigint)", DOUBLE),
        ("CAST({} AS integer)", INT), ("CAST({} AS bigint)", BOOLEAN), ("extract(day FROM {})", DATE),
        ("extract(hour FROM {})", TIME), ("CAST(cardinality({}) AS bigint)", LIST), ("strpos({}, 'b')", TEXT),
        ("({} - {} * {} - {})", INT, INT, INT, INT), ("(- {} * {} % 3 + {})", INT, INT, INT), ("sign({})", INT),
        ("extract(hour FROM {} - {})", TIME, TIME), ("date_diff('day', {}, {})", DATE, DATE),
    ],
    DOUBLE: [
        ("({} + {})", DOUBLE, DOUBLE), ("({} * {})", DOUBLE, INT), ("({} / 4e0)", DOUBLE), ("CAST({} AS double)", INT),
        ("abs({})", DOUBLE), ("ceil({})", DOUBLE), ("({} - {})", INT, DOUBLE),
    ],
    TEXT: [
        ("({} || {})", TEXT, TEXT), ("lower({})", TEXT), ("upper({})", TEXT), ("substr({}, 1, 1)", TEXT),
        ("CAST({} AS varchar)", INT), ("replace({}, 'a', 'bb')", TEXT), ("CAST({} AS varchar)", DATE),
        ("element_at({}, 2)", LIST),
    ],
    TIME: [
        ("({} + INTERVAL '36' hour)", TIME), ("({} - INTERVAL '1' month)", TIME), ("({} - INTERVAL '1' day)", TIME),
        ("CAST({} AS timestamp)", DATE), ("CAST(date_trunc('month', {}) AS timestamp)", TIME),
    ],
    DATE: [("CAST({} AS date)", TIME), ("CAST({} + INTERVAL '1' day AS date)", DATE), ("CAST({} - INTERVAL '1' month AS date)", DATE)],
    DECIMAL: [("CAST({} AS decimal(12, 2))", INT), ("CAST({} + {} AS decimal(12, 2))", DECIMAL, DECIMAL)],
    LIST: [("ARRAY[{}, {}]", TEXT, TEXT)],
    BOOLEAN: [
        ("({} AND {})", BOOLEAN, BOOLEAN), ("({} AND {})", BOOLEAN, BOOLEAN), ("({} OR {})", BOOLEAN, BOOLEAN),
        ("({} OR {})", BOOLEAN, BOOLEAN), ("(NOT {})", BOOLEAN), ("(NOT {})", BOOLEAN), ("({} IS NOT TRUE)", BOOLEAN),
        ("({} IS FALSE)", BOOLEAN), ("({} LIKE 'a%')", TEXT), ("({} NOT LIKE '%')", TEXT), ("({} LIKE '_')", TEXT),
        ("({} < {})", INT, DOUBLE), ("({} = {})", DOUBLE, INT), ("({} <= {})", DATE, TIME), ("({} IS NULL)", LIST),
        ("({} = {})", DECIMAL, INT), ("({} > {})", DECIMAL, DOUBLE), ("({} < {} * 1e-20)", DECIMAL, DOUBLE),
        ("(CASE {} WHEN {} THEN true END)", INT, INT), ("(TRY_CAST({} * 50 AS tinyint) > 3)", INT),
        ("(CAST({} AS decimal(12, 0)) >= 1)", DECIMAL),
    ],
}
# Several operators without parentheses, which the parser must group by their precedence.
CHAINS = [
    ("({} OR {} AND NOT {})", BOOLEAN, BOOLEAN, BOOLEAN), ("(NOT {} = {} OR {})", INT, INT, BOOLEAN),
    ("({} IS DISTINCT FROM {} + {} AND {})", INT, INT, INT, BOOLEAN), ("({} OR {} IS NOT DISTINCT FROM {} OR {})", BOOLEAN, TEXT, TEXT, BOOLEAN),
    ("({} + {} BETWEEN {} AND {} * 2 AND {})", INT, INT, INT, INT, BOOLEAN), ("(NOT {} IN ({}, {}) AND {})", INT, INT, INT, BOOLEAN),
    ("({} || {} LIKE 'a' || '%' OR {})", TEXT, TEXT, BOOLEAN), ("(NOT {} || {} IS NULL AND {})", TEXT, TEXT, BOOLEAN),
    ("({} + INTERVAL '1' day > {} - INTERVAL '2' hour AND {})", TIME, TIME, BOOLEAN), ("({} || {} < {})", TEXT, TEXT, TEXT),
    ("({} - {} <= INTERVAL '30' hour OR {})", TIME, TIME, BOOLEAN), ("({} BETWEEN {} AND DATE '9999-12-31')", TIME, DATE),
]
# Forms for every type, which is that of all arguments.
CHOICES = [("coalesce({}, {})", 2), ("nullif({}, {})", 2)]
TESTS = [
    ("({} IS NULL)", 1), ("({} IS NOT NULL)", 1), ("({} IS DISTINCT FROM {})", 2), ("({} IS NOT DISTINCT FROM {})", 2),
    ("({} BETWEEN {} AND {})", 3), ("({} NOT BETWEEN {} AND {})", 3), ("({} IN ({}, {}))", 3), ("({} NOT IN ({}, {}))", 3),
    ("({} IN ({}, {}, {}, {}))", 5), ("({} NOT IN ({}, {}, {}, {}))", 5),
]
AGGREGATES = {
    INT: [
        ("count(*)",), ("count({})", TEXT), ("count(DISTINCT {})", INT), ("count(DISTINCT {})", TEXT), ("sum({})", INT),
        ("sum(DISTINCT {})", INT), ("min({})", INT), ("max({})", INT),
    ],
    DOUBLE: [("sum({})", DOUBLE), ("min({})", DOUBLE), ("max({})", DOUBLE), ("median({})", DOUBLE)],
    TEXT: [("min({})", TEXT), ("max({})", TEXT)],
    BOOLEAN: [("bool_or({})", BOOLEAN), ("bool_and({})", BOOLEAN)],
    TIME: [("min({})", TIME), ("max({})", TIME)],
    DATE: [("min({})", DATE), ("max({})", DATE)],
    DECIMAL: [("sum({})", DECIMAL), ("max({})", DECIMAL)],
}
# Their last digits depend on the order of rows, so no other part of a query uses their values.
INEXACT = [("avg({})", INT), ("avg({})", DOUBLE), ("avg(DISTINCT {})", INT), ("var_pop({})", DOUBLE), ("var_samp({})", INT)]
INEXACT += [("covar_pop({}, {})", DOUBLE, INT), ("covar_samp({}, {})", INT, INT)]


class Grammar:
    """The queries of one seed."""

    def __init__(self, seed):
        self.random, self.aliases = random.Random(seed), 0

    def chance(self, probability):
        return self.random.random() < probability

    def pick(self, choices):
        return self.random.choice(choices)

    def alias(self):
        # DataFusion has faults that depend on the order of names.
        self.aliases += 1
        return f"{self.pick('tuv')}{self.aliases}"

    def names(self, count):
        """Names for columns. DataFusion's physical plans confuse columns that have the name of another column."""
        of_tables = self.random.sample(["id", "n", "serial", "x"][: max(count, self.pick([2, 4]))], count)
        return of_tables if self.chance(0.6) else [f"c{at}" for at in range(count)]

    # Expressions

    def literal(self, kind):
        if self.chance(0.1):
            name = {DECIMAL: "decimal(12, 2)", LIST: None}.get(kind, kind)
            if name:
                return node(f"CAST({{}} AS {name})", Node(("NULL",), parameter=(None,) * self.chance(0.3)), kind=kind)
        if kind in (INT, DOUBLE, TEXT):
            value = {INT: self.random.randint(-1, 5), DOUBLE: self.random.randint(-2, 8) / 4, TEXT: self.pick(WORDS)}[kind]
            text = {INT: f"({value})", DOUBLE: f"({value}e0)", TEXT: f"'{value}'"}[kind]
            return Node((text,), kind, parameter=(value,) if self.chance(0.3) else ())
        texts = {
            BOOLEAN: self.pick(["true", "false"]),
            TIME: f"TIMESTAMP '{self.pick(TIMES)}'",
            DATE: f"DATE '{self.pick(TIMES)[:10]}'",
            DECIMAL: f"CAST('{self.random.randint(-4, 12) / 4}' AS decimal(12, 2))",
            LIST: "ARRAY['a', 'b']",
        }
        return Node((texts[kind],), kind)

    def column(self, scope, kind):
        columns = [text for text, of in scope.columns if of == kind]
        return node(self.pick(columns), kind=kind) if columns else None

    def value(self, scope, kind, depth=1, subqueries=False):
        """An expression that uses a column if it can."""
        return (self.chance(0.6) and self.column(scope, kind)) or self.expression(scope, kind, depth, subqueries)

    def expression(self, scope, kind, depth=2, subqueries=False):
        if kind == BOOLEAN and self.chance(0.5 if depth else 0.85):
            return self.test(scope, max(depth - 1, 0), subqueries)
        if depth == 0 or self.chance(0.25):
            return (self.chance(0.75) and self.column(scope, kind)) or self.literal(kind)

        def of(argument):
            return self.expression(scope, argument, depth - 1, subqueries)

        if subqueries and kind in AGGREGATES and self.chance(0.15):
            return self.scalar_subquery(scope, kind)
        if kind != LIST and self.chance(0.12):
            template, count = self.pick(CHOICES)
            return node(template, *(of(kind) for _ in range(count)), kind=kind)
        if kind != LIST and self.chance(0.12):
            otherwise = optional(" ELSE {}", of(kind)) if self.chance(0.7) else NOTHING
            second = optional(" WHEN {} THEN {}", of(BOOLEAN), of(kind)) if self.chance(0.3) else NOTHING
            return node("CASE WHEN {} THEN {}{}{} END", of(BOOLEAN), of(kind), second, otherwise, kind=kind)
        template, *arguments = self.pick(FORMS[kind])
        return node(template, *map(of, arguments), kind=kind)

    def test(self, scope, depth, subqueries):
        if subqueries and self.chance(0.5):
            return self.subquery_test(scope)
        if depth and self.chance(0.2):
            template, *arguments = self.pick(CHAINS)
            return node(template, *(self.value(scope, argument, depth - 1) for argument in arguments), kind=BOOLEAN)
        if self.chance(0.05):
            return self.test_of_rows(scope, scope)
        kind = self.pick(SCALARS if depth else [INT, INT, TEXT, DOUBLE, TIME])
        value = self.value(scope, kind, depth)

        def test_of_value(chance_of_tests):
            template, count = self.pick(TESTS) if self.chance(chance_of_tests) else (f"({{}} {self.pick(COMPARISONS)} {{}})", 2)
            others = (self.literal(kind) if self.chance(0.6) else self.value(scope, kind, depth) for _ in range(count - 1))
            return node(template, value, *others, kind=BOOLEAN)

        if self.chance(0.2):
            # An optimizer merges two tests of one value.
            return node(f"({{}} {self.pick(['AND', 'OR'])} {{}})", test_of_value(0.75), test_of_value(0.75), kind=BOOLEAN)
        return test_of_value(0.45)

    def test_of_rows(self, left, right):
        row = lambda scope: node("(coalesce({}, 0), coalesce({}, ''))", self.value(scope, INT, 0), self.value(scope, TEXT, 0))
        return node(f"({{}} {self.pick(COMPARISONS)} {{}})", row(left), row(right), kind=BOOLEAN)

    # Subqueries in expressions

    def subquery_source(self, outer, only_equalities):
        """`FROM … WHERE …`, and the columns of its rows."""
        source, scope = self.table() if self.chance(0.8) else self.join(0)
        conditions = [self.expression(scope, BOOLEAN, 1)] if self.chance(0.5) else []
        for _ in range(self.pick([0, 1, 1, 1, 2])):
            kind = self.pick([INT, INT, INT, TEXT, DATE])
            if column := self.column(outer, kind):
                operator = "=" if only_equalities or self.chance(0.6) else self.pick(COMPARISONS)
                conditions.append(node(f"{{}} {operator} {{}}", self.value(scope, kind), column))
        return Node((" FROM ", source, " WHERE true", *(optional(" AND {}", it) for it in conditions))), scope

    def scalar_subquery(self, outer, kind):
        source, scope = self.subquery_source(outer, True)
        having = optional(" HAVING {}", self.test_of_aggregates(scope)) if self.chance(0.2) else NOTHING
        return node("(SELECT {}{}{})", self.aggregate(scope, kind), source, having, kind=kind)

    def subquery_test(self, outer):
        kind = self.pick([INT, INT, TEXT, DATE])
        if self.chance(0.25):
            subquery = self.scalar_subquery(outer, kind)
            subquery = dataclasses.replace(subquery, kind=None, simpler=())
        else:
            source, scope = self.subquery_source(outer, False)
            subquery = node(f"(SELECT {self.pick(['', '', 'DISTINCT '])}{{}}{{}})", self.value(scope, kind), source)
        if self.chance(0.35):
            return node(f"({self.pick(['', 'NOT '])}EXISTS {{}})", subquery, kind=BOOLEAN)
        operator = self.pick(["IN", "IN", "NOT IN", "NOT IN", "NOT IN", "= ANY", "> ALL", "< ANY", "<> ALL"])
        return node(f"({{}} {operator} {{}})", self.value(outer, kind), subquery, kind=BOOLEAN)

    # Aggregates and windows

    def call(self, scope, forms):
        template, *arguments = self.pick(forms)
        call = node(template, *(self.value(scope, argument) for argument in arguments))
        return node("{}{}", call, optional(" FILTER (WHERE {})", self.test(scope, 0, False)) if self.chance(0.2) else NOTHING)

    def aggregate(self, scope, kind):
        call = self.call(scope, AGGREGATES[kind])
        # DuckDB sums integers in 128 bits.
        return node("CAST({} AS bigint)", call) if kind == INT and self.chance(0.3) else call

    def final_aggregate(self, scope):
        """An aggregate for the outermost SELECT."""
        order = self.order([*map(node, scope.order)])
        forms = [
            lambda: self.call(scope, INEXACT),
            lambda: node("array_agg({} ORDER BY {})", self.value(scope, self.pick([INT, TEXT])), order),
            lambda: node("string_agg({}, '-' ORDER BY {})", self.value(scope, TEXT), order),
            lambda: self.sorted_distinct(self.key(scope, [INT, TEXT])[0]),
            lambda: node("coalesce(count_if({}), 0)", self.test(scope, 0, False)),
        ]
        return self.pick(forms)()

    def sorted_distinct(self, value):
        return node("array_agg(DISTINCT {} ORDER BY {})", value, self.order([value]))

    def test_of_aggregates(self, scope):
        return node(f"{{}} {self.pick(COMPARISONS)} {{}}", self.aggregate(scope, INT), self.literal(INT))

    def order(self, keys):
        direction = lambda: self.pick([" ASC", " DESC"]) + self.pick([" NULLS FIRST", " NULLS LAST"])
        return Node(tuple(part for at, key in enumerate(keys) for part in (", " if at else "", key, direction())))

    def key(self, scope, kinds):
        """A column, since a constant would be taken for the number of a column."""
        kind = self.pick(kinds)
        column = self.column(scope, kind)
        return (dataclasses.replace(column, kind=None, simpler=()), kind) if column else (node(scope.order[0]), INT)

    def frame(self, unit, offsets):
        bounds = [
            "UNBOUNDED PRECEDING", *(f"{offset} PRECEDING" for offset in reversed(offsets)), "CURRENT ROW",
            *(f"{offset} FOLLOWING" for offset in offsets), "UNBOUNDED FOLLOWING",
        ]
        start = self.random.randrange(len(bounds) - 1)
        return f" {unit} BETWEEN {bounds[start]} AND {bounds[self.random.randrange(max(start, 1), len(bounds))]}"

    def window(self, scope, is_total, is_framed, named):
        """`OVER (…)`. It may add a definition to `named`."""
        partition = node("PARTITION BY {}", self.key(scope, SCALARS)[0]) if self.chance(0.6) else NOTHING
        if partition != NOTHING and self.chance(0.25):
            named.append(node(f"w{len(named)} AS ({{}})", partition))
            partition = node(f"w{len(named) - 1}")
        key, kind = self.key(scope, [INT, INT, DOUBLE, TIME, DATE, DECIMAL, TEXT])
        if is_total or self.chance(0.3):
            order = self.order([key] * self.chance(0.5) + [*map(node, scope.order)])
            frame = self.frame("ROWS", [1, 3])
        else:
            days = ["INTERVAL '1' second", "INTERVAL '18' hour", "INTERVAL '2' day"]
            offsets = {TIME: days, DATE: days, TEXT: [], DOUBLE: [0.5, 1]}.get(kind, [1, 2])
            order, frame = self.order([key]), self.frame(*self.pick([("RANGE", offsets)] * 3 + [("GROUPS", [1, 2])]))
        frame = optional(frame) if is_framed and self.chance(0.8) else NOTHING
        return node(" OVER ({} ORDER BY {}{})", partition, order, frame)

    def window_function(self, scope, kind, named):
        nulls = self.pick(["", " IGNORE NULLS"])
        value = lambda: self.value(scope, kind)
        forms = [
            lambda: (self.call(scope, AGGREGATES[kind]), False, True),
            lambda: (self.call(scope, AGGREGATES[kind]), False, True),
            lambda: (node(f"{self.pick(['lag', 'lead'])}({{}}, {self.pick('0112')}){nulls}", value()), True, False),
            lambda: (node(f"{self.pick(['first_value', 'last_value'])}({{}}){nulls}", value()), True, True),
            lambda: (node(f"nth_value({{}}, {self.pick('123')}){nulls}", value()), True, True),
        ]
        if kind == INT:
            forms.append(lambda: (node(self.pick(["row_number()", "ntile(3)"])), True, False))
            forms.append(lambda: (node(self.pick(["rank()", "dense_rank()"])), False, False))
        call, is_total, is_framed = self.pick(forms)()
        over = node("{}{}", call, self.window(scope, is_total, is_framed, named))
        return node("CAST({} AS bigint)", over) if kind == INT else over

    def final_window_function(self, scope, named):
        call, is_total, is_framed = self.pick([
            (self.call(scope, INEXACT), False, True),
            (node("array_agg({})", self.value(scope, INT)), True, True),
            (node("string_agg({}, '-')", self.value(scope, TEXT)), True, True),
            (node(self.pick(["percent_rank()", "cume_dist()"])), False, False),
        ])
        return node("{}{}", call, self.window(scope, is_total, is_framed, named))

    # Tables

    def table(self):
        alias = self.alias()
        columns = [
            ("@.id", INT), ("@.n", INT), ("@.n", INT), ("@.serial", INT), ("@.x", DOUBLE), ("@.s", TEXT), ("@.words", LIST),
            ("CAST(@.t AS timestamp)", TIME), ("CAST(CAST(@.t AS timestamp) AS date)", DATE),
            ("CAST(@.x AS decimal(12, 2))", DECIMAL),
        ]
        scope = Scope([(text.replace("@", alias), kind) for text, kind in columns], [f"{alias}.serial"])
        return node(f"@{self.pick(TABLES)} {alias}"), scope

    def source(self, depth):
        if depth and self.chance(0.45):
            return self.derived_table(depth - 1)
        return self.pick([self.table] * 5 + [lambda: self.join(depth)] * 3 + [self.using_join, self.lateral_join, self.unnest])()

    def derived_table(self, depth):
        kinds, alias = [INT] + [self.pick(SCALARS) for _ in range(self.random.randint(1, 2))], self.alias()
        names = self.names(len(kinds))
        columns = [(f"{alias}.{name}", kind) for name, kind in zip(names, kinds)]
        # Rows that are equal in all columns can be swapped, but not within a window.
        return node(f"({{}}) {alias}", self.query(kinds, names, depth)), Scope(columns, [text for text, _ in columns])

    def join_kind(self):
        return self.pick(["JOIN", "LEFT JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"])

    def join(self, depth):
        side = lambda: self.derived_table(depth - 1) if depth and self.chance(0.4) else self.table()
        source, scope = side()
        # Only inner joins are put into another order.
        is_inner = self.chance(0.25)
        for _ in range(self.pick([1, 2] if is_inner else [1, 1, 1, 2])):
            other, columns = side()
            kind = self.pick([INT, INT, INT, TEXT])
            operator = self.pick(["="] * 6 + ["<"] + ["IS NOT DISTINCT FROM"] * 3)
            on = node(f"({{}} {operator} {{}})", self.value(scope, kind), self.value(columns, kind), kind=BOOLEAN)
            on = self.test_of_rows(scope, columns) if self.chance(0.05) else on
            scope += columns
            if self.chance(0.4):
                on = node(f"({{}} {self.pick(['AND', 'AND', 'OR'])} {{}})", on, self.expression(scope, BOOLEAN, 1), kind=BOOLEAN)
            source = node(f"{{}} {'JOIN' if is_inner else self.join_kind()} {{}} ON {{}}", source, other, on)
        return source, scope

    def using_join(self):
        keys = self.pick([[("id", INT)], [("n", INT)], [("s", TEXT)], [("n", INT), ("s", TEXT)]])
        source, scope = self.table()
        for _ in range(self.pick([1, 1, 2])):
            other, columns = self.table()
            source = node(f"{{}} {self.join_kind()} {{}} USING ({', '.join(name for name, _ in keys)})", source, other)
            scope += columns
        # A subquery would take the name of a key for its own column.
        alias, columns = self.alias(), [*keys, *self.random.sample([it for it in scope.columns if it[1] != LIST], 2)]
        items = ", ".join(f"{text} AS c{at}" for at, (text, _) in enumerate(columns))
        where = optional(" WHERE {}", self.test(Scope(keys + scope.columns[:2], []), 0, False)) if self.chance(0.4) else NOTHING
        columns = [(f"{alias}.c{at}", kind) for at, (_, kind) in enumerate(columns)]
        return node(f"(SELECT {items} FROM {{}}{{}}) {alias}", source, where), Scope(columns, [text for text, _ in columns])

    def lateral_join(self):
        (left, outer), alias = self.table(), self.alias()
        is_aggregate = self.chance(0.5)
        source, scope = self.subquery_source(outer, is_aggregate)
        value = self.aggregate(scope, INT) if is_aggregate else self.value(scope, INT)
        scope = outer + Scope([(f"{alias}.c0", INT)] * 3, [f"{alias}.c0"])
        join = self.pick(["JOIN", "LEFT JOIN"])
        return node(f"{{}} {join} LATERAL (SELECT {{}} AS c0{{}}) {alias} ON true", left, value, source), scope

    def unnest(self):
        (left, outer), alias = self.table() if self.chance(0.7) else self.join(0), self.alias()
        join = self.pick(["CROSS JOIN {}", "CROSS JOIN {}", "LEFT JOIN {} ON true"])
        elements = node(f"UNNEST({{}}) WITH ORDINALITY AS {alias} (word, place)", self.value(outer, LIST))
        scope = Scope([(f"{alias}.word", TEXT), (f"{alias}.place", INT)] * 3, [f"{alias}.place"])
        return node(f"{{}} {join}", left, elements), outer + scope

    # Queries

    def query(self, kinds, names, depth, is_final=False):
        """A query whose columns have these types and names."""
        shape = str((kinds, names))
        if self.chance(0.15):
            operator = self.pick(["UNION", "EXCEPT", "INTERSECT"]) + self.pick(["", " ALL"])
            # The first side gives the names, and the wider side gives the types.
            narrower = [INT if kind == DOUBLE and self.chance(0.3) else kind for kind in kinds]
            sides = zip(self.random.sample([kinds, narrower], 2), [names, self.random.sample(names, len(names))])
            query = node(f"({{}}) {operator} ({{}})", *(self.query(*side, max(depth - 1, 0)) for side in sides), kind=shape)
        elif depth and self.chance(0.08):
            query = self.used_twice(kinds, names, depth - 1)
        else:
            query = self.select(kinds, names, depth, is_final)
        if self.chance(0.15):
            order = self.order([*map(node, names)])
            count, offset = self.pick([0, 1, 3, 8]), self.pick([0, 0, 2])
            limit = self.pick([f"LIMIT {count} OFFSET {offset}", f"OFFSET {offset} ROWS FETCH FIRST {count} ROWS ONLY"])
            return node(f"SELECT {', '.join(names)} FROM ({{}}) {self.alias()} ORDER BY {{}} {limit}", query, order, kind=shape)
        return query

    def used_twice(self, kinds, names, depth):
        """A query of `WITH` that is joined with itself."""
        name, left, right = self.alias(), self.alias(), self.alias()
        items = ", ".join(f"{self.pick([left, right])}.{column}" for column in names)
        join = f"{name} {left} {self.join_kind()} {name} {right} ON {left}.{names[0]} {self.pick(COMPARISONS)} {right}.{names[0]}"
        return node(f"WITH {name} AS ({{}}) SELECT {items} FROM {join}", self.query(kinds, names, depth), kind=str((kinds, names)))

    def select(self, kinds, names, depth, is_final):
        source, scope = self.source(depth)
        where = optional(" WHERE {}", self.expression(scope, BOOLEAN, 2, self.chance(0.4))) if self.chance(0.6) else NOTHING
        items, tail = self.pick([self.plain, self.plain, self.grouped, self.windowed])(scope, kinds, is_final)
        distinct = optional("DISTINCT ") if not is_final and self.chance(0.15) else NOTHING
        items = listed([node(f"{{}} AS {name}", item) for name, item in zip([*names, "extra"], items)])
        return node("SELECT {}{} FROM {}{}{}", distinct, items, source, where, tail, kind=str((kinds, names)))

    def plain(self, scope, kinds, _is_final):
        # An outer join or a union makes a constant column vary.
        return [self.literal(kind) if self.chance(0.15) else self.value(scope, kind, 2, self.chance(0.3)) for kind in kinds], NOTHING

    def grouped(self, scope, kinds, is_final):
        keys = list({text: kind for text, kind in self.random.choices(scope.columns, k=self.pick([0, 1, 1, 2])) if kind != LIST}.items())
        texts = ", ".join(text for text, _ in keys)
        sets = [texts] * 4 + [f"ROLLUP ({texts})", f"CUBE ({texts})", f"GROUPING SETS (({texts}), ({keys and keys[0][0]}), ())"]
        items = [(self.chance(0.5) and self.column(Scope(keys, []), kind)) or self.aggregate(scope, kind) for kind in kinds]
        if is_final and self.chance(0.6):
            items.append(self.final_aggregate(scope))
        having = optional(" HAVING {}", self.test_of_aggregates(scope)) if self.chance(0.25) else NOTHING
        return items, node("{}{}", node(f" GROUP BY {self.pick(sets)}") if keys else NOTHING, having)

    def windowed(self, scope, kinds, is_final):
        named = []
        if not all(column.endswith(".serial") for column in scope.order):
            # Of equal rows, each has the same chance to be the first. One function alone gives the same rows either way.
            return [self.window_function(scope, kinds[0], named), *self.plain(scope, kinds[1:], False)[0]], windows(named)
        items = [self.window_function(scope, kind, named) if self.chance(0.7) else self.value(scope, kind) for kind in kinds]
        if is_final and self.chance(0.5):
            items.append(self.final_window_function(scope, named))
        return items, windows(named)

    def statement(self):
        kinds = [self.pick(SCALARS) for _ in range(self.random.randint(1, 3))]
        return self.query(kinds, self.names(len(kinds)), self.pick([0, 0, 1, 1, 2]), True)

    def partition(self):
        """The parts of a query and of a condition that is true, false or null for each of its rows. They may compute NaN."""
        source, scope = self.source(1)
        if column := self.column(scope, DOUBLE):
            scope.columns += [(f"({column.text()} / {column.text()})", DOUBLE)] * 2
        columns = ", ".join(f"{text} AS c{at}" for at, text in enumerate(scope.order))
        return Node((node(f"SELECT {columns} FROM {{}}", source), self.expression(scope, BOOLEAN, 3, self.chance(0.3))))


def windows(named):
    return node(" WINDOW {}", listed(named)) if named else NOTHING
