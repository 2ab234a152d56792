"""The templates of all pages, and how they show figures and texts. Each page knows `root`, which is what the paths of
links begin with."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from fastapi import Request
from fastapi.templating import Jinja2Templates
from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup, escape

from ...peers.errors import visible
from ...peers.units import age_text, count_text, datetime_of, duration_text, rate_text, size_text
from ...peers.version import VERSION

# QUEUE/OFFSET, or QUEUE/FIRST-LAST with further parts. A name of digits alone is taken for a number, as in 3/4.
JOB_IDS: Final = re.compile(r"(?<![\w/.-])(?!\d+/)([\w.][\w.-]*)/\d+(?:-\d+)?(?:,\d+(?:-\d+)?)*(?![\w/]|[.,-]\w)")
TEXT_MAX: Final = 20_000  # characters of one text: longer ones come from programs, and nobody reads them to the end


def _fit(value: Any) -> Any:
    """What a template puts into a page. Texts of others cannot break it: jinja2 escapes HTML, and this the rest."""
    if isinstance(value, str) and not isinstance(value, Markup):
        return visible(value) if len(value) <= TEXT_MAX else cut(value, TEXT_MAX)
    return value


def cut(text: str, size: int) -> str:
    """The beginning of a long text, and how long it is."""
    return visible(text) if len(text) <= size else f"{visible(text[:size])} … ({len(text):,} characters)"


def linked(text: str, root: str, queues: Collection[str] | None = None) -> Markup:
    """A text in which the ids of jobs are links. `queues`: only of these, as others may stand for anything."""
    parts, at = [], 0
    for found in JOB_IDS.finditer(text := visible(text)):
        if queues is None or found[1] in queues:
            link = Markup('<a href="{}/jobs/{}">{}</a>').format(root, found[0], found[0])
            parts += [escape(text[at : found.start()]), link]
            at = found.end()
    return Markup("").join([*parts, escape(text[at:])])


def time_tag(at_ms: int | None, style: str = "time") -> Markup:
    """A moment; None and 0: it is not known. The script writes it in the time zone of the browser. `style`: "time"
    leaves out the day if it is today."""
    if not at_ms:
        return Markup("&ndash;")
    at = datetime_of(at_ms)
    text = f"{at:%H:%M:%S}" if style == "time" else f"{at:%Y-%m-%d %H:%M}"
    iso = at.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return Markup('<time datetime="{}" title="{}" data-style="{}">{} UTC</time>').format(iso, iso, style, text)


def query_text(args: Mapping[str, Any]) -> str:
    """The part of an address behind the path, with the arguments that have a value."""
    given = {name: str(value) for name, value in args.items() if value not in (None, "")}
    text = "&".join(f"{quote(name)}={quote(value, safe=':,*')}" for name, value in given.items())
    return f"?{text}" if text else ""


def _environment() -> Environment:
    environment = Environment(
        loader=FileSystemLoader(Path(__file__).parent.parent / "templates"),
        autoescape=True,
        finalize=_fit,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.filters |= {
        "count": count_text,
        "rate": rate_text,
        "size": size_text,
        "age": age_text,
        "duration": duration_text,
        "cut": cut,
        "linked": linked,
        "when": time_tag,
        "path": lambda name: quote(str(name), safe=""),
    }
    environment.globals |= {"version": VERSION, "query": query_text}
    return environment


def load_all() -> None:
    """Compile the templates, so that the first look at a page is as quick as the next one."""
    for name in templates.env.list_templates():
        templates.env.get_template(name)


def _common(request: Request) -> dict[str, Any]:
    return {"root": request.scope.get("root_path", "")}


templates = Jinja2Templates(env=_environment(), context_processors=[_common])
