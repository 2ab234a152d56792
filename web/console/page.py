"""The decorators that turn functions into the console's pages and actions.

A page is a function that queries the broker and returns the values for its template. It is rendered when the browser
opens it, and again periodically while it stays open: the same URL also serves an event stream from which
`static/console.js` gets the new content.

An action is a function that changes something. It responds with a redirect to a page, which shows the result once.
An action on many jobs first responds with a question, whose button sends the same form again.
"""

import json
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import quote, unquote, urlsplit
from weakref import WeakKeyDictionary

from fastapi import APIRouter, Request
from fastapi.responses import HTMLResponse, RedirectResponse, Response, StreamingResponse
from starlette.datastructures import FormData

from ...client.jobs.saved_steps import spell_choices
from ...common.errors import Closed, InvalidArgument, PenstockError, Timeout, Unauthenticated
from ..callers import Caller
from ..paths import escape_path
from .sampler import Sampler, next_interval
from .templates import counted, cut, templates
from .view import View
from .works import RETRY_BUTTONS, Work

STREAM: Final = "text/event-stream"
# The cookie that carries the result of a button press, such as "queue paused", to the next page.
RESULT_COOKIE: Final = "penstock-note"
# The most characters of each message or link in the cookie that carries an action's result. A character outside ASCII
# usually takes 8 of the cookie's 4,096 bytes.
RESULT_TEXT_MAX: Final = 480
UNKNOWN_OUTCOME: Final = "The broker did not answer, so check whether this was done before you send it again: "
CONFIRMED: Final = "confirmed"  # The form field that the button of a question adds.

router = APIRouter(default_response_class=HTMLResponse)
_samplers: WeakKeyDictionary[Caller, Sampler] = WeakKeyDictionary()


class Done(NamedTuple):
    """The result of an action, as a sentence for the user.

    `link` is the path of the affected object. `then` is the page to go to, by default the page that had the button.
    """

    text: str
    link: str = ""
    then: str = ""


class Secret(NamedTuple):
    """The result of a console action, such as a new token, that is shown only once and never stored.

    `then` is the path of the next page.
    """

    title: str
    text: str
    then: str


class Moved(Exception):
    """Raised by a page whose object is shown by another page. The argument is the path of that page."""


class Question(NamedTuple):
    """What an action asks before it changes anything. Its button sends the form again, with `fields` added."""

    title: str
    text: str
    button: str
    fields: Mapping[str, int] = {}


type Page = Callable[..., Awaitable[dict[str, Any]]]
type Action = Callable[..., Awaitable[Done | Secret | Question]]


def page(path: str, template: str) -> Callable[[Page], Page]:
    """Return a decorator that registers a function as a page of the console.

    The function receives the request's `View` and the path parameters, and returns the values for `template`.
    """

    def register(function: Page) -> Page:
        async def show(request: Request) -> Response:
            """Respond with the whole page, or with a stream of its updates if the request asks for one."""
            view = await view_of(request)

            async def render(layout: str) -> str:
                """Call the page's function, and return the HTML of its template inside the template `layout`."""
                values = await function(view, **request.path_params)
                # "works" are the user's bulk actions in the background, and "note" is the result of the last action.
                common = {"view": view, "root": view.root, "layout": layout, "works": _prune_works(view)}
                common["note"] = read_last_result(request)
                await request.state.caller.turns.next()  # Let other users' requests run before rendering.
                return templates.env.get_template(template).render(common | values)

            headers = {"Vary": "Accept"}
            if STREAM in request.headers.get("accept", ""):
                headers["X-Accel-Buffering"] = "no"  # Without this header, nginx would buffer the events.
                return StreamingResponse(_follow(request, render), media_type=STREAM, headers=headers)
            try:
                response = HTMLResponse(await render("layout.html"), headers=headers)
            except Moved as moved:
                return RedirectResponse(f"{view.root}{escape_path(str(moved))}", 303)

            # Delete the cookie with the last action's result only on a real page load. The script of the previous page
            # may still send a request too.
            if RESULT_COOKIE in request.cookies and request.headers.get("sec-fetch-dest", "document") == "document":
                response.delete_cookie(RESULT_COOKIE, path=view.root or "/")
            return response

        router.add_route(path, show, methods=["GET"])
        return function

    return register


async def _follow(request: Request, render: Callable[[str], Awaitable[str]]) -> AsyncIterator[str]:
    """Render the page periodically, and yield a server-sent event each time.

    The event is "message" with the new content, "same" if nothing has changed, "trouble" after a temporary error, or
    "reload" after a permanent error, which ends the stream.
    """
    last_content = ""
    while True:
        try:
            content = await render("live.html")
        except Moved:
            yield _format_event("reload")
            return
        except PenstockError as error:
            if isinstance(error, (Closed, Unauthenticated)):
                request.state.caller.is_closed = True
                return  # The browser reconnects, and then gets a new broker connection or the login page.
            if not error.retryable:
                yield _format_event("reload")  # The object on the page is gone. Reloading shows the error page.
                return
            yield _format_event("trouble", str(error))
        else:
            yield _format_event("same") if content == last_content else _format_event("message", content)
            last_content = content
        await next_interval()


def _format_event(name: str, data: str = "") -> str:
    return f"event: {name}\ndata: {json.dumps(data)}\n\n"


def action(path: str) -> Callable[[Action], Action]:
    """Return a decorator that registers a function as a console action, which handles a submitted form.

    The function receives the request's `View`, the form and the path parameters.
    """

    def register(function: Action) -> Action:
        async def act(request: Request) -> Response:
            """Run the action, and redirect to the next page with the result or the error in a cookie.

            A `Secret` is rendered directly instead, so that it is never stored. So is a `Question`.
            """
            view = await view_of(request)
            next_path = get_referer_path(request)
            try:
                async with request.form() as form:
                    with spell_choices(*RETRY_BUTTONS):
                        result = await function(view, form, **request.path_params)
                if isinstance(result, Question):
                    return _render_question(request, result, form, f"{view.root}{escape_path(next_path)}")
                if isinstance(result, Secret):
                    return templates.TemplateResponse(request, "secret.html", result._asdict())
                message = {"text": result.text, "link": result.link}
                next_path = result.then or next_path
            except PenstockError as error:
                doubt = UNKNOWN_OUTCOME if isinstance(error, (Closed, Timeout)) else ""
                message = {"error": f"{doubt}{error}", "code": error.code}

            view.sampler.forget()  # The action may have made the cached answers of the broker stale.
            response = RedirectResponse(f"{view.root}{escape_path(next_path)}", 303)
            store_result(response, view.root, message)
            return response

        router.add_route(path, act, methods=["POST"])
        return function

    return register


def _render_question(request: Request, question: Question, form: FormData, back: str) -> Response:
    added = {**question.fields, CONFIRMED: 1}
    fields = [*(field for field in form.multi_items() if field[0] not in added), *added.items()]
    return templates.TemplateResponse(request, "question.html", {"question": question, "fields": fields, "back": back})


def is_confirmed(form: FormData) -> bool:
    """Return whether the user has sent this form with the button of a `Question`."""
    return CONFIRMED in form


def read_number(form: FormData, name: str) -> int:
    """Return the non-negative integer that a page has put into a hidden field. Raise InvalidArgument otherwise."""
    text = str(form.get(name, ""))
    if not (text.isascii() and text.isdecimal() and len(text) < 19):
        raise InvalidArgument(f"the field {name} is not a number", "use the buttons of the page")
    return int(text)


async def run_bulk_action(view: View, work: Work) -> Done:
    """Return the result of a bulk action if it finishes quickly, or raise PenstockError if it fails quickly.

    Otherwise leave it running in the background, where the user's pages show its progress.
    """
    if not await work.wait_briefly():
        view.sampler.works.append(work)
        return Done(f"{work.title}: this continues in the background.")
    if work.error:
        hint = f"{counted(work.done, 'was', 'were')} {work.outcome} before the error"
        raise PenstockError(f"{work.title}: {work.error}", hint)
    return Done(f"{work.title}: {work.done:,} {work.outcome}.")


def confirm(form: FormData, name: str) -> None:
    """Raise InvalidArgument unless the user confirmed a dangerous action by typing `name`."""
    if form.get("confirm") != name:
        raise InvalidArgument("nothing was done", f"type {name} to confirm")


def store_result(response: Response, root: str, message: Mapping[str, str]) -> None:
    """Put the result of an action into a cookie, for the next page of the console to show."""
    texts = {name: cut(text, RESULT_TEXT_MAX) for name, text in message.items()}
    response.set_cookie(RESULT_COOKIE, quote(json.dumps(texts)), path=root or "/", httponly=True, samesite="strict")


def read_last_result(request: Request) -> Mapping[str, str]:
    """Return the result of the last action from its cookie, or {} if there is none."""
    try:
        result = json.loads(unquote(request.cookies.get(RESULT_COOKIE, "{}")))
    except ValueError, RecursionError:
        return {}
    # Other servers on this host can set cookies too, so refuse a link that would lead to another site.
    is_safe = isinstance(result, dict) and re.match(r"(/[^/\\]|$)", str(result.get("link", "")))
    return result if is_safe else {}


async def view_of(request: Request) -> View:
    """Return the `View` for a request, which holds the user and the requested page."""
    caller: Caller = request.state.caller
    sampler = _samplers.get(caller)
    if sampler is None:
        sampler = _samplers[caller] = Sampler(caller.client, caller.turns)
    return View(request, sampler, await sampler.fetch_cached("whoami", caller.client.whoami))


def _prune_works(view: View) -> Any:
    view.sampler.works = [work for work in view.sampler.works if not work.is_old]
    return view.sampler.works


def get_referer_path(request: Request) -> str:
    """Return the path and query of the page from which a form was submitted, or "/" if it is unknown.

    The host in the Referer header is ignored, so the result never leads to another site.
    """
    try:
        # A question has no address of its own, so its form names the page before it in `back`.
        url = urlsplit(request.query_params.get("back") or request.headers.get("referer", ""))
    except ValueError:  # The Referer is not a valid URL.
        return "/"
    path = url.path.removeprefix(request.scope.get("root_path", ""))
    if not path.startswith("/") or path.startswith("//"):
        return "/"
    return f"{path}?{url.query}" if url.query else path
