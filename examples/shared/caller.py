"""Calls an HTTP service until there is an answer, as programs do that must not lose anything when services die."""

from __future__ import annotations

import json
import time
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from .errors import Refused

__all__ = ["Refused", "WebCaller"]

ANSWER_S = 30  # the service itself looks for a broker for 25 s
PAUSE_S = 0.1
LATER = 429, 503  # the service cannot answer now


class WebCaller:
    """`url`: of the service; `token`: of the user; `patience_s`: how long it asks for an answer.

    A request may be carried out although its answer is lost. So each one that changes something needs an id, by which
    the service recognises it.
    """

    def __init__(self, url: str, token: str, patience_s: float = 60) -> None:
        self._url, self._token, self._patience_s = url, token, patience_s

    def ask(self, method: str, path: str, body: Any = None) -> dict[str, Any]:
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        request = Request(f"{self._url}/{path}", data, headers, method=method)
        deadline = time.monotonic() + self._patience_s
        while True:
            try:
                code, answer = _answer(request)
            except (OSError, HTTPException, ValueError) as error:  # the service died, perhaps while it answered
                code, answer = 503, {"message": f"no answer: {error}"}
            if code < 300:
                return answer
            if code not in LATER or time.monotonic() > deadline:
                raise Refused(answer["message"], answer.get("hint", ""), code, answer.get("fields"))
            time.sleep(PAUSE_S)


def _answer(request: Request) -> tuple[int, dict[str, Any]]:
    try:
        response = urlopen(request, timeout=ANSWER_S)
    except HTTPError as error:
        response = error
    with response:
        return response.status, json.load(response)
