"""The token that protects a console without a login, outside development.

It is the same after a restart, so that a browser which has opened the printed link once can follow the links in alerts.
"""

import hmac
import os
import secrets
import tempfile
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from urllib.parse import urlencode

from starlette.requests import Request
from starlette.responses import PlainTextResponse, RedirectResponse, Response

from rescind._operator._errors import ExitCode, Stopped
from rescind.console._config import MIN_SESSION_KEY_CHARS, ConsoleConfig
from rescind.console._cookies import get_cookie_prefix

_KEY_FILE = "~/.local/share/rescind/console-key"
_COOKIE_LIFETIME = timedelta(days=365)


def load_token() -> str:
    """Derive the token from the session key, or else from a key in the user's home. Raise `Stopped` without either."""
    key = os.environ.get("RESCIND_CONSOLE_SESSION_KEY", "")
    if len(key) < MIN_SESSION_KEY_CHARS:
        try:
            key = _read_or_create_key(Path(_KEY_FILE).expanduser())
        except (OSError, RuntimeError, ValueError) as error:  # RuntimeError: the user has no home
            raise Stopped(
                f"Cannot start the console: it cannot keep its token in {_KEY_FILE} ({error}). Set "
                "RESCIND_CONSOLE_SESSION_KEY to the output of `openssl rand -base64 32`.",
                ExitCode.BAD_INPUT,
            ) from None
    return hmac.new(key.encode(), b"console token", "sha256").hexdigest()


def _read_or_create_key(path: Path) -> str:
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        # Only its owner can read a temporary file, and the link shows a concurrent console either all of it or nothing.
        with tempfile.NamedTemporaryFile("w", dir=path.parent) as draft, suppress(FileExistsError):
            draft.write(secrets.token_urlsafe())
            draft.flush()
            path.hardlink_to(draft.name)
    key = path.read_text().strip()
    if len(key) < MIN_SESSION_KEY_CHARS:
        raise ValueError("the file is damaged")
    return key


def check_token(config: ConsoleConfig, request: Request) -> Response | None:
    """Return None if the request may pass. The token of a link is moved into a cookie, and out of the address bar."""
    if config.token is None:
        return None
    cookie = f"{get_cookie_prefix(config)}-token"
    expected = config.token.encode()
    is_link = secrets.compare_digest(request.query_params.get("token", "").encode(), expected)
    if is_link and request.method == "GET":
        query = urlencode([item for item in request.query_params.multi_items() if item[0] != "token"])
        response = RedirectResponse(f"/{request.url.path.lstrip('/')}?{query}".removesuffix("?"), 303)
        seconds = int(_COOKIE_LIFETIME.total_seconds())
        response.set_cookie(cookie, config.token, seconds, secure=config.is_https, httponly=True)
        return response
    if secrets.compare_digest(request.cookies.get(cookie, "").encode(), expected):
        return None
    return PlainTextResponse(
        "This console needs its token. Nothing was changed. Open the link that `rescind console` printed at its "
        "start, and then this page again.",
        401,
    )
