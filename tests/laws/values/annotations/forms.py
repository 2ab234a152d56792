"""Draws nested annotations with values. `depth` limits the number of further levels."""

from .leaves import HASHABLE, LEAVES
from .source import Case, Draw, Form


def draw_case(draw: Draw) -> Case:
    form = draw_form(draw, draw.pick(1, 2, 2, 3))
    return draw.make_case(form.hint, draw.pick(form.first, form.first, form.second))


def draw_form(draw: Draw, depth: int) -> Form:
    if depth == 0 or draw.pick(*range(8)) == 0:
        return draw.pick(*LEAVES)(draw)
    return draw.pick(*BRANCHES)(draw, depth - 1)


def draw_key(draw: Draw) -> Form:
    """Draw an annotation whose values can be keys of dictionaries or members of sets."""
    key = draw.pick(*HASHABLE)(draw)
    wrap = draw.pick(*[None] * 8, _wrap_annotated, _wrap_new_type, _wrap_alias, _wrap_optional)
    return key if wrap is None else wrap(draw, key)


def draw_list(draw: Draw, depth: int) -> Form:
    item = draw_form(draw, depth)
    origin = draw.pick(
        draw.spell("List", "list"),
        draw.spell("List", "list"),
        draw.spell("Sequence", "collections.abc.Sequence"),
        draw.spell("MutableSequence", "collections.abc.MutableSequence"),
    )
    return Form(f"{origin}[{item.hint}]", f"[{item.first}, {item.second}]", "[]")


def draw_tuple(draw: Draw, depth: int) -> Form:
    origin = draw.spell("Tuple", "tuple")
    left = draw_form(draw, depth)
    if draw.pick(True, False):
        return Form(f"{origin}[{left.hint}, ...]", f"({left.first}, {left.second})", "()")
    right = draw_form(draw, depth)
    hint = f"{origin}[{left.hint}, {right.hint}]"
    return Form(hint, f"({left.first}, {right.second})", f"({left.second}, {right.first})")


def draw_set(draw: Draw, depth: int) -> Form:
    item = draw_key(draw)
    wrap = draw.pick(None, None, None, _wrap_named_tuple, _wrap_frozen_dataclass)
    if wrap is not None:
        item = wrap(draw, item)
    origin, cls = draw.pick(
        (draw.spell("Set", "set"), "set"),
        (draw.spell("FrozenSet", "frozenset"), "frozenset"),
        (draw.spell("MutableSet", "collections.abc.MutableSet"), "set"),
        (draw.spell("AbstractSet", "collections.abc.Set"), draw.pick("set", "frozenset")),
    )
    is_abstract = origin.endswith(("AbstractSet", "MutableSet", "abc.Set"))
    return Form(f"{origin}[{item.hint}]", f"{cls}([{item.first}, {item.second}])", f"{cls}()", is_ambiguous=is_abstract)


def draw_mapping(draw: Draw, depth: int) -> Form:
    key = draw.pick(Form("str", "'z'", "'a'"), draw_key(draw))
    item = draw_form(draw, depth)
    origin, cls = draw.pick(
        *[(draw.spell("Dict", "dict"), "dict")] * 2,
        (draw.spell("Mapping", "collections.abc.Mapping"), "dict"),
        (draw.spell("MutableMapping", "collections.abc.MutableMapping"), "dict"),
        *[(draw.spell("OrderedDict", "collections.OrderedDict"), "collections.OrderedDict")] * 2,
    )
    pairs = f"{{{key.first}: {item.first}, {key.second}: {item.second}}}"
    return Form(f"{origin}[{key.hint}, {item.hint}]", f"{cls}({pairs})", f"{cls}()")


def draw_counter(draw: Draw, depth: int) -> Form:
    key = draw_key(draw)
    hint = f"{draw.spell('Counter', 'collections.Counter')}[{key.hint}]"
    return Form(hint, f"collections.Counter({{{key.first}: 3, {key.second}: -1}})", "collections.Counter()")


def draw_rare_container(draw: Draw, depth: int) -> Form:
    if draw.pick(True, False):
        hint = f"{draw.spell('DefaultDict', 'collections.defaultdict')}[str, int]"
        return Form(hint, "collections.defaultdict(int, a=1)", "collections.defaultdict(int)")
    item = draw_form(draw, depth)
    hint = f"{draw.spell('Deque', 'collections.deque')}[{item.hint}]"
    return Form(hint, f"collections.deque([{item.first}])", "collections.deque()")


def draw_union(draw: Draw, depth: int) -> Form:
    left = draw_form(draw, depth)
    right = draw_form(draw, depth)
    if left.is_ambiguous or right.is_ambiguous:
        # The bytes do not say which member was meant. In every release, `Any` has taken the string of a date, `str`
        # the literal of an enum, and an abstract set a list, whereas pydantic prefers the other member.
        return left
    hint = draw.pick(f"{left.hint} | {right.hint}", f"{draw.spell('Union')}[{left.hint}, {right.hint}]")
    first, second = draw.pick((left.first, right.first), (right.first, left.second), (right.second, left.first))
    return Form(hint, first, second)


def draw_tagged_union(draw: Draw, depth: int) -> Form:
    item = draw_form(draw, depth)
    names = [draw.make_name("Paid"), draw.make_name("Refunded")]
    heading = draw.pick(
        "@dataclasses.dataclass\nclass {}:", "class {}(pydantic.BaseModel):", "class {}(typing_extensions.TypedDict):"
    )
    for name in names:
        draw.define(heading.format(name), f"    kind: typing.Literal[{name!r}]", f"    item: {item.hint}")
    second, first = (f"{name}(kind={name!r}, item={item.first})" for name in names)
    return Form(" | ".join(names), first, second)


def draw_typed_dict(draw: Draw, depth: int) -> Form:
    required = draw_form(draw, depth)
    optional = draw_form(draw, depth)
    name = draw.make_name("Row")
    options, required_hint, optional_hint = draw.pick(
        ("", required.hint, f"{draw.spell('NotRequired')}[{optional.hint}]"),
        (", total=False", f"{draw.spell('Required')}[{required.hint}]", optional.hint),
        (
            "",
            f"typing_extensions.ReadOnly[{required.hint}]",
            f"typing.Annotated[typing.NotRequired[{optional.hint}], 1]",
        ),
    )
    module = "typing_extensions" if "ReadOnly" in required_hint else draw.pick("typing", "typing_extensions")
    draw.define(f"class {name}({module}.TypedDict{options}):", f"    id: {required_hint}", f"    note: {optional_hint}")
    return Form(name, f"{{'id': {required.first}, 'note': {optional.first}}}", f"{{'id': {required.second}}}")


def draw_record(draw: Draw, depth: int) -> Form:
    item = draw_form(draw, depth)
    name = draw.make_name("Order")
    heading = draw.pick(
        *[f"@dataclasses.dataclass({draw.pick('', 'slots=True', 'kw_only=True')})\nclass {name}:"] * 3,
        *[f"class {name}(pydantic.BaseModel):"] * 2,
        f"@pydantic.dataclasses.dataclass\nclass {name}:",
    )
    draw.define(heading, f"    item: {item.hint}", "    count: int = 1")
    if draw.pick(True, False, False, False):
        base = name
        name = draw.make_name("Special")
        draw.define(heading.rpartition("class ")[0] + f"class {name}({base}):", "    note: str = ''")
    return Form(name, f"{name}(item={item.first}, count=2)", f"{name}(item={item.second})")


def draw_generic(draw: Draw, depth: int) -> Form:
    item = draw_form(draw, depth)
    name = draw.make_name("Box")
    variable = draw.make_name("T")
    decorator, bases = draw.pick(
        *[("@dataclasses.dataclass\n", "")] * 3,
        ("", "pydantic.BaseModel, "),
        ("", "typing_extensions.TypedDict, "),
        ("", "typing.NamedTuple, "),
    )
    if draw.pick(True, False):
        heading = f"class {name}[{variable}]({bases}):"
    else:
        heading = f"class {name}({bases}typing.Generic[{variable}]):"
    draw.define(f"{variable} = {draw.spell('TypeVar')}({variable!r})")
    draw.define(decorator + heading, f"    item: {variable}", f"    others: list[{variable}]")

    usage = draw.pick("subscript", "subscript", "subscript", "subclass", "bare")
    hint = f"{name}[{item.hint}]"
    if usage == "bare":
        hint = name
        item = Form("", "1", "'a'")
    elif usage == "subclass" and "NamedTuple" not in bases:
        name = draw.make_name("Crate")
        draw.define(f"{decorator}class {name}({hint}):", "    pass")
        hint = name
    elif "pydantic" in bases:
        # Each subscript of a model may create a new class, so the annotation and the value share one.
        name = draw.make_name("Crate")
        draw.define(f"{name} = {hint}")
        hint = name
    return Form(hint, f"{name}(item={item.first}, others=[{item.second}])", f"{name}(item={item.second}, others=[])")


def draw_recursive(draw: Draw, depth: int) -> Form:
    item = draw_form(draw, depth)
    name = draw.make_name("Node")
    heading = draw.pick(
        "@dataclasses.dataclass\nclass {}:",
        "class {}(pydantic.BaseModel):",
        "class {}(typing_extensions.TypedDict):",
        "class {}(typing.NamedTuple):",
    )
    hint, empty, filled = draw.pick(
        (f"list[{name!r}]", "[]", "[{}]"),
        (f"typing.Optional[{name!r}]", "None", "{}"),
        (f"'tuple[{name}, ...]'", "()", "({},)"),
    )
    draw.define(heading.format(name), f"    item: {item.hint}", f"    rest: {hint}")
    leaf = f"{name}(item={item.second}, rest={empty})"
    return Form(name, f"{name}(item={item.first}, rest={filled.format(leaf)})", leaf)


def draw_generic_alias(draw: Draw, depth: int) -> Form:
    item = draw_form(draw, depth)
    name = draw.make_name("Many")
    variable = draw.make_name("T")
    draw.define(f"{variable} = typing.TypeVar({variable!r})")
    spelling = draw.pick("assignment", "class", "statement")
    if spelling == "assignment":
        draw.define(f"{name} = list[{variable}]")
    elif spelling == "statement":
        draw.define(f"type {name}[{variable}] = list[{variable}]")
    else:
        draw.define(f"{name} = typing_extensions.TypeAliasType({name!r}, list[{variable}], type_params=({variable},))")
    return Form(f"{name}[{item.hint}]", f"[{item.first}, {item.second}]", "[]")


def draw_recursive_alias(draw: Draw, depth: int) -> Form:
    item = draw_key(draw)
    name = draw.make_name("Tree")
    if draw.pick(True, False):
        draw.define(f"type {name} = {item.hint} | list[{name}]")
    else:
        draw.define(f"{name} = typing_extensions.TypeAliasType({name!r}, typing.Union[{item.hint}, list[{name!r}]])")
    return Form(name, f"[{item.first}, [{item.second}, []]]", item.second)


def draw_named_tuple(draw: Draw, depth: int) -> Form:
    return _wrap_named_tuple(draw, draw_form(draw, depth))


def draw_wrapper(draw: Draw, depth: int) -> Form:
    wrap = draw.pick(_wrap_optional, _wrap_optional, _wrap_annotated, _wrap_new_type, _wrap_alias)
    return wrap(draw, draw_form(draw, depth))


def _wrap_named_tuple(draw: Draw, item: Form) -> Form:
    name = draw.make_name("Point")
    draw.define(f"class {name}({draw.spell('NamedTuple')}):", f"    item: {item.hint}", "    weight: float = 0.5")
    return Form(name, f"{name}({item.first}, 2.0)", f"{name}({item.second})")


def _wrap_frozen_dataclass(draw: Draw, item: Form) -> Form:
    name = draw.make_name("Label")
    draw.define("@dataclasses.dataclass(frozen=True)", f"class {name}:", f"    item: {item.hint}")
    return Form(name, f"{name}({item.first})", f"{name}({item.second})")


def _wrap_optional(draw: Draw, item: Form) -> Form:
    hint = draw.pick(f"{draw.spell('Optional')}[{item.hint}]", f"{item.hint} | None", f"None | ({item.hint})")
    return item._replace(hint=hint, second="None")


def _wrap_annotated(draw: Draw, item: Form) -> Form:
    metadata = draw.pick("'a note'", "pydantic.Field(description='a note')")
    return item._replace(hint=f"{draw.spell('Annotated')}[{item.hint}, {metadata}]")


def _wrap_new_type(draw: Draw, item: Form) -> Form:
    name = draw.make_name("Id")
    draw.define(f"{name} = {draw.spell('NewType')}({name!r}, {item.hint})")
    return item._replace(hint=name)


def _wrap_alias(draw: Draw, item: Form) -> Form:
    name = draw.make_name("Alias")
    spelling = draw.pick("assignment", "class", "statement")
    if spelling == "assignment":
        draw.define(f"{name}: typing.TypeAlias = {item.hint}")
    elif spelling == "statement":
        draw.define(f"type {name} = {item.hint}")
    else:
        draw.define(f"{name} = typing_extensions.TypeAliasType({name!r}, {item.hint})")
    return item._replace(hint=name)


USUAL = (draw_list, draw_tuple, draw_mapping, draw_union, draw_typed_dict, draw_record, draw_named_tuple, draw_wrapper)
BRANCHES = (
    *USUAL * 3, *(draw_set, draw_counter, draw_generic, draw_recursive, draw_wrapper) * 2,
    draw_tagged_union, draw_generic_alias, draw_recursive_alias, draw_rare_container,
)  # fmt: skip
