"""Draws the classes and functions that people define in their programs."""

from .source import Draw, Value, around


def draw_dataclass(draw: Draw) -> Value:
    name, item = draw.name, draw.item()
    text = f"""
@dataclasses.dataclass({draw.options("slots=True", "frozen=True", "kw_only=True")})
class {name}:
    '''{draw.edit("Old", "New")} settings.'''
    item: {item.hint}
    steps: int = dataclasses.field(default={draw.edit(10, 20)}, {draw.options("repr=False", "compare=False")})
    history: list[int] = dataclasses.field(default_factory={draw.pick("list", f"lambda: [{draw.edit(1, 2)}]")})
    LIMIT: typing.ClassVar[int] = {draw.edit(5, 6)}
"""
    use = draw.pick(
        f"{name}(item=v.item).history, v.LIMIT",
        "dataclasses.replace(v, steps=1), copy.copy(v)",
        "[each.default is dataclasses.MISSING for each in dataclasses.fields(v)]",
        "hasattr(v, '__dict__'), v.__doc__",
    )
    return around(item, Value(f"{name}(item={item.expression})", name, text, use, True))


def draw_subclass(draw: Draw) -> Value:
    name, item = draw.name, draw.item()
    text = f"""
@dataclasses.dataclass({draw.options("slots=True")})
class {name}Base:
    item: {item.hint}
    size: int = {draw.edit(2, 3)}

@dataclasses.dataclass({draw.options("slots=True", "kw_only=True")})
class {name}({name}Base):
    area: int = dataclasses.field(init=False)
    def __post_init__(self):
        self.area = self.size ** {draw.edit(2, 3)}
"""
    use = f"isinstance(v, {name}Base), dataclasses.replace(v, size=9).area"
    return around(item, Value(f"{name}({item.expression})", name, text, use, True))


def draw_nested_class(draw: Draw) -> Value:
    text = f"""
class {draw.name}:
    @dataclasses.dataclass({draw.options("frozen=True", "slots=True")})
    class Options:
        depth: int = {draw.edit(1, 2)}
"""
    return Value(f"{draw.name}.Options()", f"{draw.name}.Options", text, "dataclasses.asdict(v)", True)


def draw_generic(draw: Draw) -> Value:
    name, item = draw.name, draw.item()
    has_syntax = draw.pick(False, True)
    text = f"""
T{name} = typing.TypeVar("T{name}")

@dataclasses.dataclass({draw.options("frozen=True")})
class {f"{name}[T{name}]" if has_syntax else f"{name}(typing.Generic[T{name}])"}:
    item: T{name}
    weight: float = {draw.edit(0.5, 0.75)}
"""
    return around(item, Value(f"{name}({item.expression})", f"{name}[{item.hint}]", text, f"{name}[int](1)", True))


def draw_slots(draw: Draw) -> Value:
    name, item = draw.name, draw.item()
    text = f"""
class {name}Base:
    __slots__ = {draw.pick("'item'", "('item', '__weakref__')", "['item', '__dict__']")}

class {name}({name}Base):
    {draw.pick("__slots__ = ('charge',)", "pass")}
    def __init__(self, item):
        self.item, self.charge = item, {draw.edit(1, -1)}
"""
    return around(item, Value(f"{name}({item.expression})", name, text, "copy.copy(v), hasattr(v, '__dict__')"))


def draw_record(draw: Draw) -> Value:
    name, item, base = draw.name, draw.item(), draw.pick("NamedTuple", "TypedDict")
    text = f"""
class {name}(typing.{base}):
    item: {item.hint}
    count: {draw.edit("int", "float")}
"""
    use = f"typing.get_type_hints({name})['count'](7)"
    return around(item, Value(f"{name}(item={item.expression}, count=1)", name, text, use, True))


def draw_enum(draw: Draw) -> Value:
    name, base = draw.name, draw.pick("enum.Enum", "enum.IntEnum", "enum.StrEnum", "str, enum.Enum")
    first, second = ("'b'", "'a'") if "str" in base.lower() else (2, 1)
    text = f"""
class {name}({base}):
    SLOW = {first}
    FAST = {second}
    {draw.pick("", f"USUAL = {draw.edit('SLOW', 'FAST')}")}
    def cost(self):
        return len(self.name) * {draw.edit(2, 3)}
"""
    use = draw.pick(f"v is {name}.SLOW, v.cost()", f"dict({name}.__members__)", f"list({name}), str(v)")
    return Value(f"{name}.{draw.pick('SLOW', 'FAST')}", draw.pick(name, name, "typing.Any"), text, use, True)


def draw_flag(draw: Draw) -> Value:
    name = draw.name
    text = f"""
class {name}(enum.{draw.pick("Flag", "IntFlag")}):
    {draw.pick("", "NOTHING = 0")}
    HEAT = 1
    WIND = 2
    RAIN = {draw.edit(4, 16)}
    {draw.pick("", "STORM = WIND | RAIN")}
"""
    expression = draw.pick(f"{name}(0)", f"{name}.HEAT", f"({name}.WIND | {name}.RAIN)")
    return Value(expression, name, text, f"v.name, ~v, {name}.WIND in v", True)


def draw_enum_with_attributes(draw: Draw) -> Value:
    method = draw.pick(
        "def __new__(cls, n, unit): self = object.__new__(cls); self._value_, self.unit = n, unit; return self",
        "def __init__(self, n, unit): self.unit = unit",
    )
    text = f"""
class {draw.name}(enum.Enum):
    MASS = 1, "{draw.edit("kg", "g")}"
    TIME = 2, "s"
    {method}
"""
    return Value(f"{draw.name}.MASS", draw.name, text, f"v.unit, {draw.name}(v.value) is v", True)


def draw_attrs(draw: Draw) -> Value:
    name, item, options = draw.name, draw.item(), draw.options("slots=False", "kw_only=True")
    text = f"""
@attrs.{draw.pick("define", f"mutable({options})", f"frozen({options})")}
class {name}:
    item: {item.hint}
    level: int = attrs.field(default=1, validator=attrs.validators.le({draw.edit(8, 3)}))
    notes: list = attrs.Factory(list)
"""
    return around(item, Value(f"{name}(item={item.expression})", name, text, "attrs.evolve(v, level=4)"))


def draw_model(draw: Draw) -> Value:
    name, item, field = draw.name, draw.item(), draw.edit("low", "high")
    method = draw.pick(
        f"@pydantic.field_validator('{field}')\n    @classmethod\n    def cap(cls, x): return min(x, 5)",
        f"@pydantic.field_serializer('{field}')\n    def show(self, x): return f'<{{x}}>'",
        f"@pydantic.computed_field\n    @property\n    def chosen(self) -> int: return self.{field}",
    )
    text = f"""
class {name}(pydantic.BaseModel, arbitrary_types_allowed=True, {draw.options("frozen=True", "extra='forbid'")}):
    item: {item.hint}
    low: int = pydantic.Field({draw.edit(1, 2)}, lt={draw.edit(20, 7)})
    high: {draw.edit("int", "float")} = 4
    {method}
"""
    use = f"{name}(item=v.item, low=8, high=9).model_dump(exclude={{'item'}})"
    is_promised = "serializer" not in method  # A model has to validate to the same value again.
    item = item._replace(annotated="")  # The model's own validation has decided the class of its field.
    return around(item, Value(f"{name}(item={item.expression})", name, text, use, is_promised))


def draw_settings(draw: Draw) -> Value:
    lines = draw.edit(("rate = 1", "decay = 2"), ("decay = 2", "rate = 1"))
    text = f"""
class {draw.name}:
    {lines[0]}
    {lines[1]}
    seed: {draw.edit("int", "str")} = {draw.edit(3, 4)}
"""
    use = draw.pick(
        f"[x for name, x in vars({draw.name}).items() if not name.startswith('_')]",
        f"typing.get_type_hints({draw.name})['seed'](v.seed)",
    )
    return Value(f"{draw.name}()", draw.name, text, use)


def draw_interface(draw: Draw) -> Value:
    name, item = draw.name, draw.item()
    text = f"""
class {name}Base({draw.pick("abc.ABC", "typing.Protocol")}):
    @abc.abstractmethod
    def scale(self, by):
        return {draw.edit(1, 2)}

class {name}({name}Base):
    def __init__(self, item):
        self.item = item
    def scale(self, by):
        return super().scale(by) * by
    double = functools.partialmethod(scale, {draw.edit(2, 4)})
    @{draw.pick("property", "functools.cached_property")}
    def size(self):
        return {draw.edit(5, 6)}
"""
    return around(item, Value(f"{name}({item.expression})", name, text, "v.double(), copy.copy(v).size"))


def draw_function(draw: Draw) -> Value:
    name = draw.name.lower()
    text = f"""
{draw.pick("", "@functools.cache", "@functools.singledispatch")}
def {name}(x, offset={draw.edit(1, 2)}):
    return {draw.edit(3, 4)} * x + offset
"""
    return Value(draw.pick(name, f"functools.partial({name}, offset=7)"), definitions=text, use="v(2)")


def draw_exception(draw: Draw) -> Value:
    name, item = draw.name, draw.item()
    text = f"""
class {name}({draw.pick("Exception", "KeyError")}):
    def __init__(self, item, status={draw.edit(404, 410)}):
        super().__init__(item)
        self.status = status
"""
    one = f"{name}({item.expression})"
    expression = draw.pick(one, f"ExceptionGroup('several', [{one}, OSError(2, 'gone')])")
    return around(item, Value(expression, definitions=text, use=f"isinstance(v, {name})"))


def draw_container(draw: Draw) -> Value:
    item = draw.item()
    expression, hint = draw.pick(
        ("[{0}, {0}]", "list[{}]"),
        ("({0}, 'text')", "tuple[{}, str]"),
        ("{{'z': {0}, 'a': None}}", "dict[str, typing.Optional[{}]]"),
        ("collections.deque([{0}], 4)", "collections.deque[{}]"),
        ("collections.defaultdict(list, key={0})", "collections.defaultdict[str, {}]"),
        ("collections.OrderedDict(z={0}, a={0})", "collections.OrderedDict[str, {}]"),
        ("types.SimpleNamespace(item={0})", ""),
    )
    value = Value(expression.format(item.expression), hint.format(item.hint) or "typing.Any", is_promised=bool(hint))
    return around(item, value)


def draw_standard(draw: Draw) -> Value:
    n, zone = draw.edit(1, 2), draw.pick("None", "datetime.UTC", "zoneinfo.ZoneInfo('America/New_York')")
    expression, hint = draw.pick(
        (f"{n} * 10**30", "int"),
        (draw.pick("-0.0", "float('nan')", f"complex({n}, 2)"), "complex"),
        (f"frozenset({{({n}, b'x')}})", "frozenset[tuple[int, bytes]]"),
        (f"decimal.Decimal('{n}.50')", "decimal.Decimal"),
        (f"pathlib.Path('runs/{n}')", "pathlib.Path"),
        (f"pathlib.PureWindowsPath('C:/runs/{n}')", "pathlib.PureWindowsPath"),
        (f"uuid.UUID(int={n})", "uuid.UUID"),
        (f"collections.Counter(a={n}, b=-1)", "collections.Counter[str]"),
        (f"bytearray(b'x' * {n})", "bytearray"),
        (f"datetime.time(9, {n}, tzinfo={zone})", "datetime.time"),
        (f"datetime.timedelta(microseconds=-{n})", "datetime.timedelta"),
        (f"datetime.datetime(2031, 11, 2, 1, {n}, fold={draw.pick(0, 1)}, tzinfo={zone})", "datetime.datetime"),
    )
    hint = "float" if hint == "complex" and hint not in expression else hint
    return Value(expression, draw.pick(hint, hint, "typing.Any"), is_promised=True)


def draw_plain_subclass(draw: Draw) -> Value:
    n = draw.edit(1, 2)
    base, contents = draw.pick(("str", f"'a' * {n}"), ("int", n), ("list", [n]), ("dict", {"a": n}))
    text = f"\nclass {draw.name}({base}):\n    pass\n"
    hint = draw.pick(base, "typing.Any")
    return Value(f"{draw.name}({contents})", hint, text, is_promised=True, base=f"({contents})")
