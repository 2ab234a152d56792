"""Draws the annotations that contain no other annotation."""

from .source import Draw, Form

SCALARS = (
    Form("int", "7", "-(2**40)"),
    Form("float", "2.5", "3.0"),
    Form("str", "'é'", "'12'"),
    Form("bool", "True", "False"),
)
STANDARD = (
    Form("decimal.Decimal", "decimal.Decimal('1.10')", "decimal.Decimal('-3')"),
    Form("uuid.UUID", "uuid.UUID(int=7)", "uuid.UUID(int=2**100)"),
    Form("pathlib.Path", "pathlib.Path('runs/a')", "pathlib.Path('b.txt')"),
    Form("datetime.date", "datetime.date(2031, 1, 2)", "datetime.date(1969, 12, 31)"),
    Form("datetime.time", "datetime.time(3, 4)", "datetime.time(23, 59, 1, 5)"),
    Form("datetime.timedelta", "datetime.timedelta(days=1, microseconds=5)", "datetime.timedelta(seconds=-90)"),
    Form(
        "datetime.datetime", "datetime.datetime(2031, 1, 2, 3, 4, tzinfo=datetime.UTC)", "datetime.datetime(2031, 1, 2)"
    ),
    Form(
        "datetime.datetime",
        "datetime.datetime(2031, 3, 27, 9, tzinfo=zoneinfo.ZoneInfo('Europe/Berlin'))",
        "datetime.datetime(2031, 10, 26, 2, 30, fold=1, tzinfo=zoneinfo.ZoneInfo('Europe/Paris'))",
    ),
)
RARE = (
    Form("bytes", "b'abc'", "b''"),
    Form("ipaddress.IPv4Address", "ipaddress.IPv4Address('192.0.2.1')", "ipaddress.IPv4Address('192.0.2.2')"),
    Form("fractions.Fraction", "fractions.Fraction(1, 3)", "fractions.Fraction(5, 2)"),
)


def draw_scalar(draw: Draw) -> Form:
    return draw.pick(*SCALARS)


def draw_standard(draw: Draw) -> Form:
    return draw.pick(*STANDARD)


def draw_rare(draw: Draw) -> Form:
    return draw.pick(*RARE)


def draw_enum(draw: Draw) -> Form:
    name = draw.make_name("Level")
    base, low, high = draw.pick(
        ("enum.Enum", "'low'", "'high'"),
        ("enum.Enum", 1, 2),
        ("enum.Flag", 1, 2),
        ("enum.IntEnum", 1, 2),
        ("enum.StrEnum", "'low'", "'high'"),
        ("str, enum.Enum", "'low'", "'high'"),
    )
    draw.define(f"class {name}({base}):", f"    LOW = {low}", f"    HIGH = {high}")
    return Form(name, f"{name}.LOW", f"{name}.HIGH")


def draw_literal(draw: Draw) -> Form:
    has_enums = draw.pick(True, False, False)
    if has_enums:
        members = draw_enum(draw)
        first, second = members.first, members.second
    else:
        first, second = draw.pick(("'a'", "'b'"), ("'a'", "1"), ("4", "5"), ("True", "None"), ("0", "False"))
    return Form(f"{draw.spell('Literal')}[{first}, {second}]", first, second, is_ambiguous=has_enums)


def draw_bare(draw: Draw) -> Form:
    """Draw a generic class without arguments, or an annotation that allows every value."""
    return draw.pick(
        Form(draw.spell("List", "list"), "[1, 'a']", "[]"),
        Form(draw.spell("Dict", "dict"), "{'a': [1, None]}", "{}"),
        Form(draw.spell("Tuple", "tuple"), "(2, 'b')", "()"),
        Form(draw.spell("Set", "set"), "{1, 2}", "set()"),
        Form(draw.spell("FrozenSet", "frozenset"), "frozenset('a')", "frozenset()"),
        Form(draw.spell("Mapping", "collections.abc.Mapping"), "{'a': 1}", "{}"),
        Form(draw.spell("Sequence", "collections.abc.Sequence"), "[1.5]", "[]"),
        Form(draw.spell("Counter", "collections.Counter"), "collections.Counter('aab')", "collections.Counter()"),
        Form(
            draw.spell("OrderedDict", "collections.OrderedDict"),
            "collections.OrderedDict(b=1, a=2)",
            "collections.OrderedDict()",
        ),
        Form(draw.spell("Any", "object"), "{'a': [1.5]}", "'text'", is_ambiguous=True),
        Form(f"{draw.spell('Tuple', 'tuple')}[()]", "()", "()"),
    )


def draw_untyped_named_tuple(draw: Draw) -> Form:
    name = draw.make_name("Pair")
    draw.define(f"{name} = collections.namedtuple({name!r}, 'left right', defaults=[0])")
    return Form(name, f"{name}(1, 'a')", f"{name}(None)")


HASHABLE = (*[draw_scalar] * 4, *[draw_standard] * 4, draw_enum, draw_enum, draw_literal)
LEAVES = (*HASHABLE, *HASHABLE, *[draw_bare] * 4, draw_untyped_named_tuple, draw_rare)
