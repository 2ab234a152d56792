"""An HTTP client that retries until it gets a response, so that no request is lost when a service crashes."""

import json
import time
from http.client import HTTPException
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from .errors import Refused

__all__ = ["Refused", "WebCaller"]

ANSWER_S = 30  # The timeout in seconds. It exceeds the 25 seconds that the service itself waits for a broker.
PAUSE_S = 0.1
LATER = 429, 503  # These status codes mean that the request should be retried later.


class WebCaller:
    """A client that calls the service at `url` with a user's `token`, and retries for up to `patience_s` seconds.

    A request may take effect even though its response is lost. Every request that changes something therefore needs an
    id, by which the service recognizes a retry.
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
            except (OSError, HTTPException, ValueError) as error:  # The service died, possibly in mid-response.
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
