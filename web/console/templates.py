"""Sets up the Jinja2 templates and their filters. Every page gets `root`, the prefix for the paths of links."""

import re
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from fastapi import Request
from fastapi.templating import Jinja2Templates
from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup, escape

from ...common.errors import visible
from ...common.units import age_text, count_text, datetime_of, duration_text, rate_text, size_text
from ...common.units import counted as counted
from ...protocol.version import VERSION
from ..paths import escape_path

# Matches job ids in text: QUEUE/OFFSET, or QUEUE/FIRST-LAST with further ranges. A fraction such as 3/4 does not match.
JOB_IDS: Final = re.compile(r"(?<![\w/.-])(?!\d+/)([\w.][\w.-]*)/\d+(?:-\d+)?(?:,\d+(?:-\d+)?)*(?![\w/]|[.,-]\w)")
# Strings are truncated to this many characters, since longer ones are machine output that nobody reads in full.
TEXT_MAX: Final = 20_000


def _sanitize(value: Any) -> Any:
    """Escape control characters in a template value and limit its length. Jinja2 escapes the HTML."""
    if isinstance(value, str) and not isinstance(value, Markup):
        return visible(value) if len(value) <= TEXT_MAX else cut(value, TEXT_MAX)
    return value


def cut(text: str, size: int) -> str:
    """Truncate `text` to `size` characters, and append its full length if it was longer."""
    return visible(text) if len(text) <= size else f"{visible(text[:size])} … ({len(text):,} characters)"


def link_job_ids(text: str, root: str, queues: Collection[str] | None = None) -> Markup:
    """Return `text` as HTML with job ids turned into links. If `queues` is given, link only the ids in those queues."""
    parts = []
    position = 0
    text = visible(text)  # Escape control characters.
    for match in JOB_IDS.finditer(text):
        if queues is None or match[1] in queues:  # Group 1 is the queue's name.
            link = Markup('<a href="{}/jobs/{}">{}</a>').format(root, escape_path(match[0]), match[0])
            parts += [escape(text[position : match.start()]), link]
            position = match.end()
    return Markup("").join([*parts, escape(text[position:])])


def time_tag(at_ms: int | None, style: str = "time") -> Markup:
    """Return a <time> element, or a dash for None and 0. The page's script converts it to the browser's time zone.

    With the style "time", today's date is omitted.
    """
    if not at_ms:
        return Markup("&ndash;")
    moment = datetime_of(at_ms)
    text = f"{moment:%H:%M:%S}" if style == "time" else f"{moment:%Y-%m-%d %H:%M}"
    iso = moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return Markup('<time datetime="{}" title="{}" data-style="{}">{} UTC</time>').format(iso, iso, style, text)


def query_text(args: Mapping[str, Any]) -> str:
    """Return a query string, including the "?", for the arguments that have a value."""
    present = {name: str(value) for name, value in args.items() if value not in (None, "")}
    text = "&".join(f"{quote(name)}={quote(value, safe=':,*')}" for name, value in present.items())
    return f"?{text}" if text else ""


def _build_environment() -> Environment:
    """Create the Jinja2 environment, with HTML escaping and the filters and globals that the templates use."""
    environment = Environment(
        loader=FileSystemLoader(Path(__file__).parent.parent / "templates"),
        autoescape=True,
        finalize=_sanitize,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.filters |= {
        "count": count_text,
        "counted": counted,
        "rate": rate_text,
        "size": size_text,
        "age": age_text,
        "duration": duration_text,
        "cut": cut,
        "linked": link_job_ids,
        "when": time_tag,
        "path": escape_path,
    }
    environment.globals |= {"version": VERSION, "query": query_text}
    return environment


def load_all() -> None:
    """Compile all templates, so that the first view of a page is as fast as later views."""
    for name in templates.env.list_templates():
        templates.env.get_template(name)


def _get_common_context(request: Request) -> dict[str, Any]:
    return {"root": request.scope.get("root_path", "")}


templates = Jinja2Templates(env=_build_environment(), context_processors=[_get_common_context])
