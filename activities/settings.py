"""Endpoints and secrets of external systems, read only from the worker's environment."""

import functools
import json
import os
from collections.abc import Mapping
from typing import Annotated, Any, TypeAlias, TypeVar

from pydantic import AfterValidator, Field, SecretStr, ValidationError
from pydantic.fields import FieldInfo
from pydantic_core import ErrorDetails
from pydantic_settings import (
    BaseSettings,
    EnvSettingsSource,
    PydanticBaseSettingsSource,
    SettingsConfigDict,
    SettingsError,
)

from activities.mailbox import encode_address
from rescind.evidence import Refused
from rescind.parsing import Unreadable, explain_validation_error, parse_document

T = TypeVar("T")

_EmailAddress: TypeAlias = Annotated[str, AfterValidator(encode_address)]


class _UniqueKeysEnvSource(EnvSettingsSource):
    """Environment source that rejects duplicate aliases in JSON objects."""

    def decode_complex_value(self, field_name: str, field: FieldInfo, value: Any) -> Any:
        """Parse a JSON variable, keeping its possibly secret value out of error messages."""
        json.loads(value)
        try:
            return parse_document(value, is_json=True).plain
        except Unreadable as error:
            raise _build_settings_error(f"{_to_env_var_name(field_name)}: {error}") from None


class Settings(BaseSettings):
    """Tool configuration. Each field is read from the environment variable `RESCIND_<FIELD>`.

    Requests contain only aliases, which keeps endpoints and secrets out of workflow history. Mappings are given as JSON
    objects.

    Attributes:
        databases: PostgreSQL connection strings by alias.
        git_remotes: Git URLs or paths by alias. Supply HTTPS passwords through ~/.netrc or GIT_ASKPASS, and SSH keys
            through the worker's SSH agent.
        chat_webhooks: Slack-compatible webhook URLs by alias. The URLs are secrets.
        s3_endpoint: S3 endpoint. Defaults to AWS.
        ecs_endpoint: ECS endpoint. Defaults to AWS.
        ec2_endpoint: EC2 endpoint. Defaults to AWS.
        aws_shown_within: Seconds after a write during which these three may return stale reads. Defaults to minutes for
            AWS, which guarantees no bound, and to zero for a custom endpoint.
        docker_host: Docker Engine address.
        webhooks: Event webhook URLs by alias. The URLs are secrets.
        file_roots: Absolute paths of writable folders by alias.
        crm_url: Base URL of the CRM.
        flights_url: Base URL of the airline.
        hotels_url: Base URL of the hotel supplier.
        sms_url: Base URL of the SMS provider.
        payments_url: Base URL of the bank.
        http_seconds: Timeout for one request to these providers, Stripe or the mail server.
        mail_seconds: Timeout for the mail server to confirm a message. RFC 5321 allows ten minutes.
        stripe_api_base: Stripe API base URL. Defaults to the real service.
        stripe_api_key: Stripe secret key.
        smtp: Mail server, as host:port.
        smtp_tls: Use implicit TLS. Otherwise STARTTLS is used if the server offers it.
        smtp_username: SMTP login, if any. Setting it makes TLS mandatory.
        smtp_password: SMTP password.
        mail_sender: Sender address. Its domain is also used in Message-IDs.
        operations_webhook: Alias of the chat webhook to notify about failed sagas, if any.
        operations_address: Email address to notify about failed sagas, if any.
    """

    model_config = SettingsConfigDict(
        env_ignore_empty=True, env_prefix="RESCIND_", frozen=True, extra="ignore", hide_input_in_errors=True
    )

    databases: dict[str, SecretStr] = Field(default_factory=dict)
    git_remotes: dict[str, str] = Field(default_factory=dict)
    chat_webhooks: dict[str, SecretStr] = Field(default_factory=dict)
    webhooks: dict[str, SecretStr] = Field(default_factory=dict)
    file_roots: dict[str, Annotated[str, Field(pattern=r"^/")]] = Field(default_factory=dict)
    s3_endpoint: str | None = None
    ecs_endpoint: str | None = None
    ec2_endpoint: str | None = None
    aws_shown_within: float | None = Field(default=None, ge=0)
    docker_host: str = "unix:///var/run/docker.sock"
    crm_url: str | None = None
    flights_url: str | None = None
    hotels_url: str | None = None
    sms_url: str | None = None
    payments_url: str | None = None
    http_seconds: float = Field(default=4.0, gt=0, le=8, examples=[4])
    mail_seconds: float = Field(default=600.0, gt=0, le=600, examples=[600])
    stripe_api_base: str | None = None
    stripe_api_key: SecretStr | None = None
    smtp: str | None = Field(default=None, pattern=r"^.+:[0-9]+$", examples=["mail.example.com:587"])
    smtp_tls: bool = False
    smtp_username: str | None = None
    smtp_password: SecretStr | None = None
    mail_sender: _EmailAddress = "rescind@localhost"
    operations_webhook: str | None = None
    operations_address: _EmailAddress | None = None

    @classmethod
    def settings_customise_sources(
        cls,
        settings_cls: type[BaseSettings],
        init_settings: PydanticBaseSettingsSource,
        env_settings: PydanticBaseSettingsSource,
        dotenv_settings: PydanticBaseSettingsSource,
        file_secret_settings: PydanticBaseSettingsSource,
    ) -> tuple[PydanticBaseSettingsSource, ...]:
        """Use constructor arguments first, then the environment."""
        return init_settings, _UniqueKeysEnvSource(settings_cls)

    def database(self, alias: str) -> str:
        """Return the database's connection string. Raise `Refused` if the alias is unknown."""
        return _get_configured_entry(
            "database", "RESCIND_DATABASES", self.databases, alias
        ).get_secret_value()

    def git_remote(self, alias: str) -> str:
        """Return the git remote's URL or path. Raise `Refused` if the alias is unknown."""
        return _get_configured_entry("git remote", "RESCIND_GIT_REMOTES", self.git_remotes, alias)

    def chat_webhook(self, alias: str) -> str:
        """Return the chat webhook's URL. Raise `Refused` if the alias is unknown."""
        return _get_configured_entry(
            "chat webhook", "RESCIND_CHAT_WEBHOOKS", self.chat_webhooks, alias
        ).get_secret_value()

    def webhook(self, alias: str) -> str:
        """Return the event webhook's URL. Raise `Refused` if the alias is unknown."""
        return _get_configured_entry("webhook", "RESCIND_WEBHOOKS", self.webhooks, alias).get_secret_value()

    def file_root(self, alias: str) -> str:
        """Return the folder's absolute path. Raise `Refused` if the alias is unknown."""
        return _get_configured_entry("folder", "RESCIND_FILE_ROOTS", self.file_roots, alias)

    def required(self, field: str) -> str:
        """Return an optional setting as a string. Raise `Refused` if it is not set."""
        value: str | SecretStr | None = getattr(self, field)
        if value is None:
            raise Refused(
                f"RESCIND_{field.upper()} is not set on this worker. Nothing was sent. Set it and restart the worker"
            )
        return value.get_secret_value() if isinstance(value, SecretStr) else value


def settings() -> Settings:
    """Return the settings for the current environment.

    Raises:
        Refused: A variable is invalid. The message omits its value.
    """
    return _load_cached_settings(frozenset(os.environ.items()))


@functools.lru_cache(maxsize=16)
def _load_cached_settings(_: frozenset[tuple[str, str]]) -> Settings:
    """Cache per environment, because every request needs the settings and parsing blocks for milliseconds."""
    try:
        return Settings()
    except ValidationError as error:
        problem = "; ".join(sorted({_format_setting_error(detail) for detail in error.errors()}))
    except SettingsError:
        maps = [_to_env_var_name(name) for name in Settings.model_fields if _is_mapping_field(name)]
        broken = [name for name in maps if not _is_unset_or_json(os.environ.get(name))]
        problem = f"{', '.join(broken) or 'a mapping variable'} is not valid JSON. {_JSON_OBJECT_HINT}"
    raise _build_settings_error(problem)


_JSON_OBJECT_HINT = 'Use a JSON object with string values, such as {"app": "git@example.com:app.git"}'


def _build_settings_error(problem: str) -> Refused:
    return Refused(
        f"invalid worker environment: {problem}. Nothing was sent. Fix the variable and restart the worker"
    )


def _format_setting_error(error: ErrorDetails) -> str:
    """Describe a validation error without revealing the variable's value."""
    name = str(error["loc"][0])
    if _is_mapping_field(name):
        return f"{_to_env_var_name(name)} is invalid. {_JSON_OBJECT_HINT}"
    limits = (
        error["msg"] if error["type"] in ("greater_than", "less_than_equal", "greater_than_equal") else ""
    )
    return f"{_to_env_var_name(name)} is invalid. {explain_validation_error(Settings, error).remedy} {limits}".rstrip()


def _to_env_var_name(field: str) -> str:
    return f"RESCIND_{field.upper()}"


def _is_mapping_field(field: str) -> bool:
    return Settings.model_fields[field].default_factory is dict


def _is_unset_or_json(value: str | None) -> bool:
    try:
        return value is None or json.loads(value) is not None
    except ValueError:
        return value == ""


def _get_configured_entry(kind: str, variable: str, configured: Mapping[str, T], alias: str) -> T:
    if alias in configured:
        return configured[alias]
    aliases = ", ".join(sorted(configured)) or "none"
    raise Refused(
        f"no {kind} {alias!r} is configured on this worker (known: {aliases}). Nothing was sent. Use a known alias, or "
        f"add this one to {variable} and restart the worker"
    )
