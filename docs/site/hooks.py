"""Builds the web site from the files of the repository as they are, so that links work in both places.

The navigation comes from the lists in docs/README.md. A link to a directory leads to the README.md in it. The pages of
the Python API, the commands and the settings exist on the site only.
"""

import os
import re
import runpy
import textwrap
from functools import cache
from pathlib import Path
from typing import Any

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
SHOWN = (
    "README.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "LICENSE",
    "docs/**/*.md",
    "docs/pictures/*.*g",
    "docs/site/*.css",
    "examples/**/*.md",
)
WIDTH = 88  # characters in a line of code
NOT_SEARCHED = ("docs/internals/", "CONTRIBUTING.md", "CHANGELOG.md")
SETTINGS = "docs/reference/settings.md"


def on_config(config: MkDocsConfig) -> MkDocsConfig:
    parts: dict[str, list[dict[str, Any]]] = {}
    for part, text in re.findall(r"^## (.*)\n([^#]*)", (DOCS / "README.md").read_text(), re.M):
        links = re.findall(r"^- \[(.*)\]\((.*)\)", text, re.M)
        parts[part] = [{title: _page(DOCS, link)} for title, link in links]
    parts["Start"][:0] = [{"Overview": "README.md"}, {"Contents": "docs/README.md"}]
    parts["Reference"][1:1] = [
        {section: [{title: path} for path, (title, _) in pages.items()]} for section, pages in _reference().items()
    ]
    config.nav = [{part: pages} for part, pages in parts.items()]
    return config


def on_files(files: Files, config: MkDocsConfig) -> Files:
    names = sorted({str(path.relative_to(ROOT)) for pattern in SHOWN for path in ROOT.glob(pattern)})
    own = [file for file in files if file.src_dir != config.docs_dir]  # those of the theme and the plugins
    pages = [File(name, str(ROOT), config.site_dir, config.use_directory_urls) for name in names]
    generated = {path: text for section in _reference().values() for path, (_, text) in section.items()}
    generated |= {SETTINGS: _settings()}
    return Files([*own, *pages, *(File.generated(config, name, content=text) for name, text in generated.items())])


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    if page.file.src_uri.startswith(NOT_SEARCHED):
        page.meta["search"] = {"exclude": True}
    directory = (ROOT / page.file.src_uri).parent

    def relink(link: re.Match[str]) -> str:
        return f"]({os.path.relpath(ROOT / _page(directory, link[1]), directory)})"

    return re.sub(r"\]\(([^):#\s]+)\)", relink, markdown)


@cache
def _reference() -> dict[str, dict[str, tuple[str, str]]]:
    """Return the title and the text of each generated page, by section and path."""
    module = runpy.run_path(str(Path(__file__).with_name("reference.py")))

    def by_path(directory: str, pages: dict[str, str]) -> dict[str, tuple[str, str]]:
        name = {title: "-".join(re.findall(r"\w+", title.lower())) for title in pages}
        return {f"docs/reference/{directory}/{name[title]}.md": (title, text) for title, text in pages.items()}

    return {
        "Python API": by_path("python", module["python_pages"]()),
        "Commands": by_path("commands", module["command_pages"]()),
    }


def _page(directory: Path, link: str) -> str:
    """Return the path of the page that shows a link's target."""
    target = Path(os.path.normpath(directory / link))
    if target == ROOT / "daemon.toml":
        return SETTINGS
    return str((target / "README.md" if target.is_dir() else target).relative_to(ROOT))


def _settings() -> str:
    """Return daemon.toml as a page. Each comment moves above its setting, so that the lines stay short."""
    introduction, *tables = re.split(r"^(?=\[\w+\])", (ROOT / "daemon.toml").read_text(), flags=re.M)
    page = ["# Settings\n", re.sub(r"^# ?", "", introduction, flags=re.M)]
    for table in tables:
        lines = []
        for setting, comment in re.findall(r"^(.*?)(?: {2,}# (.*(?:\n#? {9,}# .*)*))?$", table.strip(), re.M):
            above = textwrap.wrap(re.sub(r"\n#? +# ", " ", comment), WIDTH, initial_indent="# ", subsequent_indent="# ")
            is_prose = setting.startswith("# ") and len(setting) > WIDTH
            lines += [*above, *(textwrap.wrap(setting, WIDTH, subsequent_indent="# ") if is_prose else [setting])]
            lines += [""] * bool(above)
        page += [f"## {table.split()[0].strip('[]')}\n", "```toml", "\n".join(lines).strip(), "```\n"]
    return "\n".join(page)
