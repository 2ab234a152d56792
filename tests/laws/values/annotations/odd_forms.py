"""Draws values that are plainer than their annotation, and annotations that Penstock need not understand."""

from .leaves import draw_scalar
from .source import Case, Draw

UNKNOWN = (
    "typing.Callable[[int], str]", "collections.abc.Callable[..., int]", "typing.Callable", "type[int]", "typing.Type",
    "typing.Iterator[int]", "typing.Generator[int, None, None]", "typing.Awaitable", "typing.IO[str]", "typing.AnyStr",
    "typing.Pattern[str]", "typing.Hashable", "typing.SupportsInt", "typing.LiteralString", "typing.NoReturn",
    "typing_extensions.Never", "typing_extensions.Self", "typing.TypeVar('Free', bound=int)",
    "typing.ChainMap[str, int]", "typing.ItemsView[str, int]", "typing.Collection", "typing.Iterable",
    "typing.TypeGuard[int]", "typing.Literal[[1]]", "typing.Annotated[typing.Any, [], {}]",
    "tuple[int, *tuple[str, ...]]", "tuple[*typing.TypeVarTuple('Rest')]", "dict[str]", "dict[str, int, int]",
    "list[int, str]", "list[3]", "list[[int]]", "collections.Counter[str, int]", "collections.OrderedDict[str]",
    "list['Missing']", "typing.ForwardRef('Missing')", "Shape", "Opaque", "Opaque[int]", "Endless", "Dangling", "len",
    "3", "...", "[int]", "{'unit': 'm'}", "(int, str)", "'a number of steps'",
)  # fmt: skip
UNKNOWN_DEFINITIONS = {
    "Shape": "class Shape(typing.Protocol):\n    def area(self) -> float: ...",
    "Opaque": "class Opaque(typing.Generic[typing.AnyStr]):\n    pass",
    "Endless": "Endless = typing_extensions.TypeAliasType('Endless', 'Endless')",
    "Dangling": "Dangling = typing_extensions.TypeAliasType('Dangling', list['Missing'])",
}
SURROUNDINGS = (
    ("{}", "{}"),
    ("list[{}]", "[{}]"),
    ("dict[str, {}]", "{{'key': {}}}"),
    ("tuple[int, {}]", "(1, {})"),
)


def draw_unknown_case(draw: Draw) -> Case:
    hint = draw.pick(*UNKNOWN)
    value = draw.pick("3", "'text'", "[1, 'a']", "{'a': 1}", "None")
    draw.define(UNKNOWN_DEFINITIONS.get(hint.partition("[")[0], ""))
    if draw.pick(True, False, False):
        name = draw.make_name("Holder")
        draw.define("@dataclasses.dataclass", f"class {name}:", f"    part: {hint}")
        return draw.make_case(name, f"{name}({value})")
    outer_hint, outer_value = draw.pick(*SURROUNDINGS)
    return draw.make_case(outer_hint.format(hint), outer_value.format(value))


def draw_plain_case(draw: Draw) -> tuple[Case, str]:
    """Draw a plain tuple or dictionary under a richer class. Also return the source of what the task has to get."""
    item = draw_scalar(draw)
    name = draw.make_name("Point")
    draw.define(f"class {name}({draw.spell('NamedTuple')}):", f"    item: {item.hint}", "    weight: float")
    hint, value = draw.pick(
        (name, f"({item.first}, 2.5)"),
        (f"{draw.spell('Counter', 'collections.Counter')}[{item.hint}]", f"{{{item.first}: 2}}"),
        (f"{draw.spell('OrderedDict', 'collections.OrderedDict')}[str, {item.hint}]", f"{{'a': {item.first}}}"),
    )
    outer_hint, outer_value = draw.pick(*SURROUNDINGS, ("typing.Optional[{}]", "{}"))
    case = draw.make_case(outer_hint.format(hint), outer_value.format(value))
    # With `typed=True`, every release has turned a tuple into its named tuple, and has left a dictionary alone.
    is_rebuilt = case.is_typed and hint == name
    return case, outer_value.format(name + value if is_rebuilt else value)
