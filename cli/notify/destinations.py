"""Delivers one notice to an e-mail address, a webhook or a command."""

import http.client
import ipaddress
import json
import os
import smtplib
import ssl
import subprocess
import tempfile
import urllib.error
import urllib.request
from base64 import b64encode
from contextlib import closing, suppress
from email.message import EmailMessage
from email.policy import SMTP
from email.utils import formatdate
from html import escape
from pathlib import Path
from typing import Any, Final, NamedTuple

from ...broker.config import Destination
from ...protocol.version import VERSION

TIMEOUT_S: Final = 30.0
SMTP_OVER_TLS: Final = 465  # The port on which a mail server expects TLS from the start.
WEBHOOK_BYTES: Final = 3_500  # ntfy refuses messages above 4,096 bytes.
SMTP_AUTH_CONTINUE: Final = 334  # The reply with which a mail server asks for the next answer of a login.
SMTP_AUTH_SUCCEEDED: Final = 235


class Notice(NamedTuple):
    """A message for the destination `to`. `id` stays the same if it is sent again."""

    id: str
    to: str
    subject: str
    body: str
    written_s: float


class NotDelivered(Exception):
    """The destination could not be reached, or has refused the notice.

    Users can see the first argument, so it must contain no secrets. Further arguments are only for the broker's log.
    """


def deliver(notice: Notice, destination: Destination, directory: Path, recipient: str) -> None:
    """Deliver a notice, or raise NotDelivered.

    `directory` is the directory of the configuration file. `recipient` is one of the e-mail addresses, or "".
    """
    try:
        if destination.email:
            _send_mail(notice, destination, directory, recipient)
        elif destination.webhook:
            _post_webhook(
                notice, destination.webhook, _make_tls_context(destination, directory) if destination.ca_file else None
            )
        else:
            _run_command(notice, destination.command, directory)
    except smtplib.SMTPRecipientsRefused as error:
        raise _make_smtp_error(*error.recipients[recipient]) from error
    except smtplib.SMTPResponseException as error:
        raise _make_smtp_error(error.smtp_code, error.smtp_error) from error
    except subprocess.TimeoutExpired as error:  # Its message has the command's arguments, which may be secret.
        raise NotDelivered(f"the command has not exited within {TIMEOUT_S:g} s") from error
    except urllib.error.HTTPError as error:  # The URL is a secret, so it is left out of the message.
        with error:
            raise NotDelivered(f"the webhook has answered {error.code} {error.reason}") from error
    except (OSError, ValueError, http.client.HTTPException, subprocess.SubprocessError) as error:
        raise NotDelivered(f"{type(error).__name__}: {error}") from error


def _make_smtp_error(code: int, text: bytes | str) -> NotDelivered:
    reply = text if isinstance(text, str) else text.decode(errors="replace")
    hint = " (a server on this machine gets TLS only with ca_file)" * (code == 538 or "STARTTLS" in reply)
    return NotDelivered(f"the mail server has answered {code} {reply}{hint}")


def _make_tls_context(destination: Destination, directory: Path) -> ssl.SSLContext:
    try:
        return ssl.create_default_context(cafile=directory / destination.ca_file if destination.ca_file else None)
    except OSError as error:
        raise NotDelivered(f"ca_file {destination.ca_file} cannot be read as PEM certificates: {error}") from error


def _send_mail(notice: Notice, destination: Destination, directory: Path, recipient: str) -> None:
    """Send a notice as an e-mail to one recipient. The To header still names all addresses of the destination."""
    sender = destination.sender or destination.email[0]
    message = EmailMessage(SMTP)
    message["From"] = sender
    message["To"] = ", ".join(destination.email)
    message["Subject"] = notice.subject.replace("=?", "= ?")  # Otherwise it could be read as an encoded word.
    message["Date"] = formatdate(notice.written_s, localtime=True)
    message["Message-ID"] = f"<{notice.id}@{sender.rpartition('@')[2]}>"
    message["Auto-Submitted"] = "auto-generated"  # This stops out-of-office replies.
    message.set_content(notice.body, cte="quoted-printable")

    host, port = destination.smtp
    server = (
        smtplib.SMTP_SSL(host, port, timeout=TIMEOUT_S, context=_make_tls_context(destination, directory))
        if port == SMTP_OVER_TLS
        else smtplib.SMTP(host, port, timeout=TIMEOUT_S)
    )
    with closing(server):
        server.ehlo_or_helo_if_needed()
        # Switch to TLS for a remote server if it offers TLS or if we log in, and for any server if `ca_file` is set. A
        # password never crosses the network in plain text: `starttls` fails if the server does not offer it.
        wants_tls = not _is_loopback(host) and (destination.user or server.has_extn("starttls"))
        if port != SMTP_OVER_TLS and (wants_tls or destination.ca_file):
            server.starttls(context=_make_tls_context(destination, directory))
            server.ehlo()
        if destination.user:
            _log_in(server, destination.user.encode(), (directory / destination.password_file).read_bytes().strip())
        server.send_message(message, to_addrs=[recipient])
        with suppress(OSError):  # The server has accepted the mail, so an error here must not cause a second copy.
            server.quit()


def _log_in(server: smtplib.SMTP, user: bytes, password: bytes) -> None:
    """Log in to a mail server. smtplib can do that only if the name and the password are ASCII."""
    if (user + password).isascii():
        server.login(user.decode(), password.decode())
        return

    is_plain = "PLAIN" in server.esmtp_features.get("auth", "").upper().split()
    code, text = server.docmd("AUTH", "PLAIN" if is_plain else "LOGIN")
    # PLAIN sends the name and the password in one response, and LOGIN sends them one after the other.
    responses = [b"\0".join((b"", user, password))] if is_plain else [user, password]
    for response in responses:
        if code == SMTP_AUTH_CONTINUE:
            code, text = server.docmd(b64encode(response).decode())
    if code != SMTP_AUTH_SUCCEEDED:
        raise _make_smtp_error(code, text)


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Treats a redirect as an error. urllib would follow it with a GET, which would drop the notice silently."""

    def redirect_request(self, *args: Any, **kwargs: Any) -> None:
        return None


def _post_webhook(notice: Notice, url: str, tls: ssl.SSLContext | None) -> None:
    """Post a notice to a webhook, as JSON that both Slack and the ntfy service understand.

    Slack reads the field `text`. The X- headers make ntfy read the fields `title` and `message`.
    """
    body = notice.body.encode()[:WEBHOOK_BYTES].decode(errors="ignore")
    fields = {
        "text": escape(f"{notice.subject}\n{body}", quote=False),  # Slack treats <, > and & as markup.
        "mrkdwn": False, "title": notice.subject, "message": body, "id": notice.id,
    }  # fmt: skip
    headers = {
        "Content-Type": "application/json", "User-Agent": f"penstock/{VERSION}", "Idempotency-Key": notice.id,
        "X-Template": "yes", "X-Title": "{{.title}}", "X-Message": "{{.message}}",
    }  # fmt: skip

    request = urllib.request.Request(url, json.dumps(fields, ensure_ascii=False).encode(), headers)
    opener = urllib.request.build_opener(_NoRedirects, urllib.request.HTTPSHandler(context=tls))
    opener.open(request, timeout=TIMEOUT_S).close()


def _run_command(notice: Notice, command: tuple[str, ...], directory: Path) -> None:
    """Run a command with the notice on its stdin. If it fails, raise NotDelivered with the end of its output."""
    variables = {**os.environ, "PENSTOCK_NOTICE_ID": notice.id, "PENSTOCK_NOTICE_SUBJECT": notice.subject}
    # The output goes to a file, because a pipe would stay open for as long as a background process of the command.
    with tempfile.TemporaryFile() as output:
        text = f"{notice.subject}\n\n{notice.body}".encode()
        code = subprocess.run(
            command, input=text, stdout=output, stderr=output, cwd=directory, env=variables, timeout=TIMEOUT_S
        ).returncode
        if code:
            output.seek(max(0, output.tell() - 200))
            raise NotDelivered(f"the command has exited with {code}", output.read().decode(errors="replace").strip())
