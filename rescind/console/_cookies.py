"""Signed, expiring cookies. They hold all of the console's state, so any replica can serve any request."""

import hashlib
import secrets
from dataclasses import dataclass
from datetime import timedelta
from urllib.parse import urlsplit

from itsdangerous import BadData, URLSafeTimedSerializer
from pydantic import BaseModel, Field, ValidationError
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from rescind.console._config import ConsoleConfig

_MAX_COOKIE_CHARS = 3900  # browsers drop a cookie whose name and value exceed 4,096 bytes


def get_cookie_prefix(config: ConsoleConfig) -> str:
    """Return how names begin. `__Host-` stops other subdomains from setting one; the port separates local consoles."""
    return "__Host-rescind" if config.is_https else f"rescind-{urlsplit(config.url).port or 80}"


@dataclass(frozen=True)
class SignedCookie[ModelT: BaseModel]:
    """One kind of cookie. The browser can read its content but not change it, and scripts can do neither."""

    kind: str
    model: type[ModelT]
    lifetime: timedelta

    def read(self, config: ConsoleConfig, request: Request, suffix: str = "") -> ModelT | None:
        """Return the content, or None if the cookie is missing, invalid or expired."""
        value = request.cookies.get(self.get_name(config, suffix), "")
        try:
            content = self._build_serializer(config).loads(value, max_age=int(self.lifetime.total_seconds()))
            return self.model.model_validate(content)
        except BadData, ValidationError:
            return None

    def write(self, config: ConsoleConfig, response: Response, content: ModelT, suffix: str = "") -> None:
        """Set the cookie. Raise `HTTPException` if a browser would drop it."""
        value = self._build_serializer(config).dumps(content.model_dump(mode="json"))
        if len(value) > _MAX_COOKIE_CHARS:
            raise HTTPException(
                413,
                "The note or result is too long for a login. Nothing was sent. Shorten it, or use the command line.",
            )
        seconds = int(self.lifetime.total_seconds())
        response.set_cookie(
            self.get_name(config, suffix), value, seconds, secure=config.is_https, httponly=True
        )

    def delete(self, config: ConsoleConfig, response: Response, suffix: str = "") -> None:
        """Remove the cookie from the browser."""
        response.delete_cookie(self.get_name(config, suffix), secure=config.is_https, httponly=True)

    def get_name(self, config: ConsoleConfig, suffix: str = "") -> str:
        """Return the cookie's name."""
        return f"{get_cookie_prefix(config)}-{self.kind}{suffix}"

    def _build_serializer(self, config: ConsoleConfig) -> URLSafeTimedSerializer:
        # The salt keeps a cookie from passing as another kind, or from outliving a change to the login settings.
        salt = f"{config.url} {self.kind} {config.policy and config.policy.login!r}"
        return URLSafeTimedSerializer(
            config.session_key, salt, signer_kwargs={"digest_method": hashlib.sha256}
        )


class Session(BaseModel):
    """A browser's session. `name` is the verified operator, or None in a console without a login."""

    name: str | None = None
    csrf_token: str = Field(default_factory=secrets.token_urlsafe)


class Notice(BaseModel):
    """The result of a decision, shown once on the next page."""

    text: str
    is_success: bool = False


SESSION_COOKIE = SignedCookie("session", Session, timedelta(hours=1))
NOTICE_COOKIE = SignedCookie("notice", Notice, timedelta(minutes=1))
