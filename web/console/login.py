"""The console's login, logout and error pages. A cookie holds the token that API clients send as a bearer token."""

from dataclasses import replace
from typing import Annotated

from fastapi import APIRouter, Form, Request
from fastapi.responses import HTMLResponse, RedirectResponse, Response

from ...common.errors import PenstockError
from ..access import Caller, cookie_name, set_cookie
from ..callers import Callers, Credential
from ..errors import Problem
from ..paths import escape_path
from ..proxies import host_of
from .page import get_referer_path, store_result
from .templates import templates

router = APIRouter(default_response_class=HTMLResponse)


@router.api_route("/login", methods=["GET", "HEAD"])
async def login_page(request: Request) -> Response:
    return _render_form(request, "", None)


@router.post("/login")
async def log_in(
    request: Request,
    user: Annotated[str, Form()] = "",
    password: Annotated[str, Form()] = "",
    token: Annotated[str, Form()] = "",
    then: Annotated[str, Form()] = "",
) -> Response:
    """Log in with a user name and password, with a token, or with the link's key if the broker has no users.

    `then` is the page that the browser originally requested.
    """
    callers: Callers = request.app.state.callers
    secret = token.strip()
    host = host_of(request.scope)

    try:
        if not secret:
            secret = await callers.log_in(user, password, host)
        # Connecting to the broker checks that the secret is valid.
        async with callers.using(Credential(secret), host):
            pass
    except PenstockError as error:
        return _render_form(request, then, Problem.of(error), user)

    root: str = request.scope.get("root_path", "")
    is_local = then.startswith(f"{root}/") and then[1:2] not in ("/", "\\")  # Prevent a redirect to another site.
    response = RedirectResponse(then if is_local else f"{root}/", 303)
    set_cookie(request, response, secret)
    return response


@router.post("/logout")
async def log_out(request: Request, client: Caller) -> Response:
    """Log out by deleting the cookie and revoking the login's key. Tokens for programs stay valid."""
    root: str = request.scope.get("root_path", "")
    response = RedirectResponse(f"{root}/login", 303)
    response.delete_cookie(cookie_name(request), path=root or "/")
    await request.app.state.callers.log_out(request.state.caller)
    return response


def render_refusal(request: Request, problem: Problem) -> Response:
    """Return the error page for `problem`, or the login form if the user is not logged in."""
    if request.method == "POST" and (problem.status == 401 or problem.retryable):
        return _turn_back(request, problem)
    if problem.status != 401:
        return templates.TemplateResponse(request, "error.html", {"problem": problem}, problem.status)
    if request.headers.get("sec-fetch-site") == "cross-site" and request.method == "GET":
        # After a link from another site, the browser withholds the SameSite cookie. It sends the cookie when this page
        # reloads itself.
        return HTMLResponse('<!doctype html><meta http-equiv="refresh" content="0"><title>Penstock</title>')
    path = escape_path(request.url.path)
    query = request.url.query
    return _render_form(request, f"{path}?{query}" if query and request.method == "GET" else path, problem)


def _turn_back(request: Request, problem: Problem) -> Response:
    """Lead from a form that never reached its action back to the form's page, through the login if necessary.

    The form is never sent again automatically. The page says what has happened, and its script restores the input.
    """
    root: str = request.scope.get("root_path", "")
    then = root + get_referer_path(request)
    if problem.status == 401:
        cause = "your login had ended"
        response = _render_form(request, then, replace(problem, detail="nothing was done: log in to go back"))
    else:
        cause = problem.title
        response = RedirectResponse(then, 303)

    if request.url.path != f"{root}/logout" or problem.status != 401:  # An ended login needs no logout.
        store_result(response, root, {"error": f"Nothing was done: {cause}. Check the form, and send it again."})
    return response


def _render_form(request: Request, then: str, problem: Problem | None, user: str = "") -> Response:
    """Render the login form, with the status and headers of `problem` if there is one.

    `then` is the page to open after the login, and `user` is the name to fill in.
    """
    callers: Callers = request.app.state.callers
    values = {"has_users": callers.has_users, "then": then, "problem": problem, "user": user}
    has_credential = (
        request.method == "POST" or "key" in request.query_params or cookie_name(request) in request.cookies
    )
    values["is_first"] = not has_credential  # If no credential was presented yet, the form shows no error.
    if problem is None:
        return templates.TemplateResponse(request, "login.html", values)
    return templates.TemplateResponse(request, "login.html", values, problem.status, problem.headers)
