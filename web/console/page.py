"""How the functions of the other modules become pages and actions.

A page is a function that asks the broker, and returns the values for its template. It is rendered for the browser that
opens the page, and again and again while it is open: the same address answers with a stream of events, in which
`static/console.js` gets the new content. An action is a function that changes something. It answers with a redirect to
a page, which shows the result once.
"""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Any, Final, NamedTuple, TypeAlias
from urllib.parse import quote, unquote, urlsplit
from weakref import WeakKeyDictionary

from fastapi import APIRouter, Request
from fastapi.responses import HTMLResponse, RedirectResponse, Response, StreamingResponse
from starlette.datastructures import FormData

from ...peers.errors import Closed, InvalidArgument, PenstockError, Unauthenticated
from ..callers import Caller
from .sampler import Sampler, next_interval
from .templates import cut, templates
from .view import View
from .works import Work

STREAM: Final = "text/event-stream"
NOTE: Final = "penstock-note"  # the cookie that has the result of an action until the next page
NOTE_MAX: Final = 300  # characters

router = APIRouter(default_response_class=HTMLResponse)
_samplers: WeakKeyDictionary[Caller, Sampler] = WeakKeyDictionary()


class Done(NamedTuple):
    """The result of an action, in words. `link`: the path of what it is about; `then`: the page to go to, by default
    the one with the button."""

    text: str
    link: str = ""
    then: str = ""


class Secret(NamedTuple):
    """The result of an action that is shown only once, and kept nowhere. `then`: the path of the next page."""

    title: str
    text: str
    then: str


Page: TypeAlias = Callable[..., Awaitable[dict[str, Any]]]
Action: TypeAlias = Callable[..., Awaitable[Done | Secret]]


def page(path: str, template: str) -> Callable[[Page], Page]:
    """Make a page of a function. It gets the view and the parts of the path."""

    def register(function: Page) -> Page:
        async def show(request: Request) -> Response:
            view = await view_of(request)

            async def render(layout: str) -> str:
                values = await function(view, **request.path_params)
                common = {"view": view, "root": view.root, "layout": layout, "works": _works(view)}
                common["note"] = note_of(request)
                await request.state.caller.turns.next()
                return templates.env.get_template(template).render(common | values)

            headers = {"Vary": "Accept"}
            if STREAM in request.headers.get("accept", ""):
                headers["X-Accel-Buffering"] = "no"  # nginx would collect the events
                return StreamingResponse(_follow(request, render), media_type=STREAM, headers=headers)
            response = HTMLResponse(await render("layout.html"), headers=headers)
            # The script of a page that is being left may ask, too: the note is for the page that comes.
            if NOTE in request.cookies and request.headers.get("sec-fetch-dest", "document") == "document":
                response.delete_cookie(NOTE, path=view.root or "/")
            return response

        router.add_route(path, show, methods=["GET"])
        return function

    return register


async def _follow(request: Request, render: Callable[[str], Awaitable[str]]) -> AsyncIterator[str]:
    """The content of a page, whenever it has changed."""
    sent = ""
    while True:
        try:
            content = await render("live.html")
        except PenstockError as error:
            if isinstance(error, (Closed, Unauthenticated)):
                request.state.caller.is_over = True
                return  # the browser asks again, and gets a new connection or the login
            if not error.retryable:
                yield _event("reload")  # what the page shows is gone: the page for this error says so
                return
            yield _event("trouble", str(error))
        else:
            yield _event("same") if content == sent else _event("message", content)
            sent = content
        await next_interval()


def _event(name: str, data: str = "") -> str:
    return f"event: {name}\ndata: {json.dumps(data)}\n\n"


def action(path: str) -> Callable[[Action], Action]:
    """Make an action of a function. It gets the view, the form and the parts of the path."""

    def register(function: Action) -> Action:
        async def act(request: Request) -> Response:
            view = await view_of(request)
            then = _page_before(request, view)
            try:
                async with request.form() as form:
                    done = await function(view, form, **request.path_params)
                if isinstance(done, Secret):
                    return templates.TemplateResponse(request, "secret.html", done._asdict())
                note, then = {"text": done.text, "link": done.link}, done.then or then
            except PenstockError as error:
                note = {"error": str(error)}
            view.sampler.forget()
            response = RedirectResponse(f"{view.root}{then}", 303)
            texts = {name: cut(text, NOTE_MAX) for name, text in note.items()}
            cookie = quote(json.dumps(texts))
            response.set_cookie(NOTE, cookie, path=view.root or "/", httponly=True, samesite="strict")
            return response

        router.add_route(path, act, methods=["POST"])
        return function

    return register


async def in_background(view: View, work: Work) -> Done:
    """The result of a long action, if it ends soon. Otherwise all pages show how far it is."""
    if not await work.briefly():
        view.sampler.works.append(work)
        return Done(f"{work.title}: this goes on in the background.")
    if work.error:
        raise PenstockError(f"{work.title}: {work.error}", f"{work.done:,} were done before")
    return Done(f"{work.title}: {work.done:,} done.")


def confirm(form: FormData, name: str) -> None:
    """Dangerous actions need this text in the field `confirm`. Raises InvalidArgument."""
    if form.get("confirm") != name:
        raise InvalidArgument("nothing was done", f"type {name} to confirm")


def note_of(request: Request) -> Mapping[str, str]:
    """The result of the latest action, for the page after it."""
    try:
        note = json.loads(unquote(request.cookies.get(NOTE, "{}")))
    except (ValueError, RecursionError):
        return {}
    # Other servers of this machine can write cookies, too: a link of theirs must not lead away from here.
    is_ours = isinstance(note, dict) and re.match(r"(/[^/\\]|$)", str(note.get("link", "")))
    return note if is_ours else {}


async def view_of(request: Request) -> View:
    """Who looks, and at what."""
    caller: Caller = request.state.caller
    sampler = _samplers.get(caller)
    if sampler is None:
        sampler = _samplers[caller] = Sampler(caller.client, caller.turns)
    return View(request, sampler, await sampler.shared("whoami", caller.client.whoami))


def _works(view: View) -> Any:
    view.sampler.works = [work for work in view.sampler.works if not work.is_old]
    return view.sampler.works


def _page_before(request: Request, view: View) -> str:
    """The page with the button, as a path. The browser names it; only its path counts, so it is always one of ours."""
    try:
        url = urlsplit(request.headers.get("referer", ""))
    except ValueError:  # it is no address
        return "/"
    path = url.path.removeprefix(view.root)
    if not path.startswith("/") or path.startswith("//"):
        return "/"
    return f"{path}?{url.query}" if url.query else path
