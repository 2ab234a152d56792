"""The `penstock web` command, which serves the web console and the HTTP API."""

import errno
import os
import re
import secrets
import signal
import socket
import ssl
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import click

from ...common.durable_file import write_durably
from ...common.errors import InvalidArgument, Unauthenticated
from ...common.installation import install_hint
from ...common.text.decoding import read_text
from ..common import output
from ..common.exit_codes import Refused
from ..common.options import Command, Options, host_and_port
from ..local.processes import end_with_parent, parent_option

LISTEN: Final = "127.0.0.1:7475"
ROOT_PATH: Final = re.compile(r"(/[A-Za-z0-9._~-]+)*")
KEY: Final = re.compile(r"[A-Za-z0-9_-]{16,}")
ORIGIN: Final = re.compile(r"https?://[^/\s]+")


@click.command(cls=Command)
@click.option("--listen", default=LISTEN, show_default=True, metavar="HOST:PORT", help="Address to listen on.")
@click.option(
    "--host", multiple=True, metavar="NAME", help="Host name that browsers use to reach the server. May be repeated."
)
@click.option(
    "--root-path",
    default="",
    metavar="PATH",
    help="URL path under which a reverse proxy serves the console, such as /penstock.",
)
@click.option(
    "--tls-cert", type=click.Path(exists=True, dir_okay=False), help="TLS certificate for HTTPS, in PEM format."
)
@click.option(
    "--tls-key",
    type=click.Path(exists=True, dir_okay=False),
    help="The certificate's private key, if it is in a separate file.",
)
@click.option(
    "--behind-proxy",
    is_flag=True,
    help="All requests come through a reverse proxy that provides TLS and sets X-Forwarded-For.",
)
@click.option(
    "--cors-origin",
    multiple=True,
    metavar="URL",
    help="Allow scripts from this origin to call the API with a token. May be repeated.",
)
@click.option(
    "--trace-url",
    default="",
    metavar="URL",
    help="URL template for links to a job's trace, such as https://traces.example/trace/{trace}.",
)
@click.option(
    "--key-file",
    type=click.Path(dir_okay=False),
    help="Store the printed link's key in this file, so that the link survives restarts.  "
    "[default: a new key at each start]",
)
@click.option(
    "--beside-daemon",
    is_flag=True,
    hidden=True,
    help="Set by `penstock up`. Use any free port if the default port is taken.",
)
@click.option("--hide-key", is_flag=True, hidden=True, help="Set by a service, whose log must not have the key.")
@parent_option
@click.pass_obj
def web(
    options: Options,
    listen: str,
    host: tuple[str, ...],
    root_path: str,
    tls_cert: str | None,
    tls_key: str | None,
    behind_proxy: bool,
    cors_origin: tuple[str, ...],
    trace_url: str,
    key_file: str | None,
    beside_daemon: bool,
    hide_key: bool,
    parent_pid: int | None,
) -> None:
    """Serve the web console and the HTTP API.

    If the broker has no users, access requires the printed link and works only from this machine. Otherwise users log
    in. The web server has no rights of its own: each request runs with the rights of its sender.

    After you renew the TLS certificate, send SIGHUP. Open connections continue, and new connections use the new
    certificate. The server answers in HTTP/1.1, and keeps an idle connection open for 10 minutes. /healthz and /readyz
    also accept HEAD and OPTIONS. The link that `penstock up` prints survives restarts.

    With --behind-proxy, the server trusts the last address in X-Forwarded-For. With --root-path, it always trusts a
    proxy on the same machine. Behind two proxies, the second must pass on the address from the first (real_ip_header in
    nginx).

    \b
    Example:
      penstock web --listen 0.0.0.0:7475 --host queue.example.org --tls-cert cert.pem
    """
    end_with_parent(parent_pid)
    try:
        import uvicorn

        from ...common.sockets.open_files import raise_file_limit
        from ...web.app import new_app
        from ...web.connections import Connection
        from ...web.settings import LOCAL_NAMES, Settings
    except ImportError as error:
        raise Refused(f"{error.name} is not installed", install_hint("web")) from error

    _check_options(root_path, cors_origin, trace_url, tls_cert, tls_key)
    # `address` is set only if the broker has users. Otherwise, a secret key in the URL protects the console.
    endpoints, address = _resolve_broker(options)
    # The second and third arguments say whether the broker has users, and whether connections are encrypted.
    listener = _open_listener(listen, address is not None, tls_cert is not None or behind_proxy, beside_daemon)
    key = load_console_key(key_file) if address is None else ""

    # Configure the application and the server. `names` are the host names that browsers may use.
    host = tuple(map(parse_host_name, host))
    names = LOCAL_NAMES | {socket.gethostname().lower(), *host}
    read_address = partial(_read_current_address, options)
    app = new_app(
        Settings(endpoints, address, key, names, root_path, cors_origin, trace_url, behind_proxy, read_address)
    )
    config = uvicorn.Config(
        app,
        http=Connection,
        log_level="warning",
        server_header=False,
        ssl_certfile=tls_cert,
        ssl_keyfile=tls_key,
        proxy_headers=False,  # The application handles the proxy headers itself.
        timeout_graceful_shutdown=2,
    )

    # Load the configuration now, so that an unusable certificate fails before the URL is printed.
    try:
        config.load()
    except ssl.SSLError as error:
        raise InvalidArgument(
            f"tls_cert {tls_cert} cannot be used: {error}", "give a certificate and its key"
        ) from error

    # Print the console's URL.
    url = (
        _format_url(listener, "https" if tls_cert else "http", host) + root_path + "/" + (f"?key={key}" if key else "")
    )
    if beside_daemon:
        displayed_url = f"{url.removesuffix(key)}KEY, where KEY is in {key_file}" if key and hide_key else url
        output.print_note(f"The console in the browser: {displayed_url}")
    elif options.json:
        output.print_json({"url": url})
    else:
        output.print_line(url)

    raise_file_limit()
    # Reload the certificate on SIGHUP, which Windows does not have.
    if tls_cert is not None and (context := config.ssl) is not None and hasattr(signal, "SIGHUP"):
        signal.signal(signal.SIGHUP, lambda *_: load_certificate(context, tls_cert, tls_key))
    # Otherwise a file in the working directory could replace a standard module in the server's worker processes.
    os.environ["PYTHONSAFEPATH"] = "1"
    uvicorn.Server(config).run(sockets=[listener])


def load_certificate(context: ssl.SSLContext, cert: str, key: str | None) -> None:
    """Reload the TLS certificate for new connections. Keep the old certificate if the new one is unusable."""
    try:
        # Try a throwaway SSL context first, because a failed load leaves a context half changed.
        ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(cert, key)
        context.load_cert_chain(cert, key)
    except OSError as error:  # This includes ssl.SSLError.
        output.print_note(f"The certificate stays as it was: {cert} cannot be used: {error}")
    else:
        output.print_note(f"New connections get the certificate that is in {cert} now")


def load_console_key(file: str | None) -> str:
    """Return the secret key that is part of the console URL which `penstock web` prints.

    If `file` is given, the key is stored there, and the file is created if needed. Raise InvalidArgument if the file
    holds no valid key.
    """
    if file is None:
        return secrets.token_urlsafe(16)
    path = Path(file)
    if not path.exists():
        write_durably(path, secrets.token_urlsafe(16).encode())
    key = read_text(path).strip()
    if not KEY.fullmatch(key):
        raise InvalidArgument(
            f"{file} does not contain a valid key", "delete the file, and the next start creates a new key"
        )
    return key


def parse_host_name(host: str) -> str:
    """Return the host name from a --host value, which may be a whole URL. Raise InvalidArgument if it is malformed."""
    try:
        return urlsplit(host if "//" in host else f"//{host}").hostname or host
    except ValueError as error:
        raise InvalidArgument(f"host is {host!r}", "give a name such as broker.example") from error


def _check_options(
    root_path: str, origins: tuple[str, ...], trace_url: str, tls_cert: str | None, tls_key: str | None
) -> None:
    """Raise InvalidArgument if an option of `penstock web` is malformed, or if --tls-key lacks --tls-cert."""
    if not ROOT_PATH.fullmatch(root_path):
        raise InvalidArgument(f"root_path is {root_path!r}", "give a path such as /penstock, without a trailing slash")
    for origin in origins:
        if not ORIGIN.fullmatch(origin):
            raise InvalidArgument(
                f"cors_origin is {origin!r}", "give a site without a path, such as https://lab.example"
            )
    if trace_url and not (trace_url.startswith(("http://", "https://")) and "{trace}" in trace_url):
        raise InvalidArgument(f"trace_url is {trace_url!r}", "give a URL such as https://traces.example/trace/{trace}")
    if tls_key and not tls_cert:
        raise InvalidArgument("tls_key is given without tls_cert", "give both")


def _resolve_broker(options: Options) -> tuple[tuple[str, ...], str | None]:
    """Return `(endpoints, None)` for a broker without users, or `((), address)` for a broker with users.

    An address is a string with the endpoints and public keys of the nodes. It comes from --endpoint or from the current
    login. Raise Unauthenticated if the broker has users but its address is unknown.
    """
    from ...client.connection.credentials import query_mechanism
    from ...client.login.discovery import address_in
    from ...client.login.keys import resolve  # Imported late to keep startup fast.

    if len(options.endpoint) == 1 and (address := address_in(options.endpoint[0])) is not None:
        return (), str(address)
    # Look up the endpoints and the stored login, with no password, no token and no time to retry.
    endpoints, credentials = resolve([*options.endpoint] or None, options.user, None, None, 0)
    if credentials is not None:
        return (), str(credentials.token.address)
    # CURVE is ZeroMQ's mechanism for encryption and authentication, which only a broker with users offers.
    if "CURVE" in map(query_mechanism, endpoints):
        raise Unauthenticated(
            f"the broker at {' '.join(endpoints)} has users",
            "give its address, which `penstock address` prints on that machine: penstock web --endpoint penstock1:...",
        )
    return tuple(endpoints), None


def _read_current_address(options: Options) -> str | None:
    return _resolve_broker(options)[1]


def _open_listener(listen: str, has_users: bool, is_encrypted: bool, any_port: bool) -> socket.socket:
    """Open the listening socket. Raise InvalidArgument for a malformed address, and Refused if it cannot be used.

    `is_encrypted` says that connections are encrypted. With `any_port`, a free port is used if the requested port
    is taken.
    """
    host, port = host_and_port(listen, LISTEN)
    try:
        family, *_, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        # `address` is (IP address, port, ...). Other machines may connect only to a broker with users, and with TLS.
        if not ip_address(address[0]).is_loopback:
            if not has_users:
                raise Refused(
                    f"{listen} can be reached from other machines, and the broker has no users",
                    "listen on 127.0.0.1, or enable users in the broker: [security] auth = true",
                )
            if not is_encrypted:
                raise Refused(
                    f"{listen} can be reached from other machines, and passwords would travel without encryption",
                    "give --tls-cert and --tls-key, or --behind-proxy if only a reverse proxy with TLS reaches it",
                )
        return socket.create_server((host, port), family=family)
    except OSError as error:
        if any_port and error.errno == errno.EADDRINUSE:
            return _open_listener(f"{host}:0", has_users, is_encrypted, any_port=False)
        raise Refused(f"cannot listen at {listen}: {error.strerror}", "choose another address with --listen") from error


def _format_url(listener: socket.socket, scheme: str, names: tuple[str, ...]) -> str:
    host, port = listener.getsockname()[:2]
    if ip_address(host).is_unspecified:
        host = names[0] if names else socket.gethostname()
    return f"{scheme}://{f'[{host}]' if ':' in host else host}:{port}"
