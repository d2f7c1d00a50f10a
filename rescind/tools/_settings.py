"""Endpoints and secrets of external systems, read only from the worker's environment."""

import functools
import json
import os
from collections.abc import Callable, Mapping
from typing import Annotated, Any, TypeAlias, cast

from pydantic import BaseModel, ConfigDict, Field, SecretStr, ValidationError
from pydantic_core import ErrorDetails

from rescind.evidence import Refused
from rescind.parsing import Unreadable
from rescind.parsing._aliases import AliasFrom
from rescind.parsing._document import parse_document
from rescind.parsing._error_messages import explain_validation_error

_LIBPQ_TARGET_VARIABLES = ("PGDATABASE", "PGHOST", "PGHOSTADDR", "PGSERVICE")
_JSON_OBJECT_HINT = 'Use a JSON object with string values, such as {"app": "git@example.com:app.git"}'


class ToolSettings(BaseModel):
    """Tool configuration. Each field is read from the environment variable `RESCIND_<FIELD>`.

    Requests contain only aliases, which keeps endpoints and secrets out of workflow history. Mappings are given as JSON
    objects.

    Attributes:
        databases: PostgreSQL connection strings by alias. If unset, libpq's variables define `default`.
        git_remotes: Git URLs or paths by alias. If unset, the remotes of the worker's current repository.
        s3_endpoint: S3 endpoint. Overrides boto3's configuration.
        ecs_endpoint: ECS endpoint. Overrides boto3's configuration.
        ecs_subnets: Comma-separated subnet IDs for a new Fargate service whose request has none.
        ecs_security_groups: Comma-separated security group IDs for a service that gets `ecs_subnets`.
        ecs_execution_role: ARN of the execution role for a new Fargate service whose request has none.
        ec2_endpoint: EC2 endpoint. Overrides boto3's configuration.
        aws_shown_within: Seconds after a write during which S3 and ECS may return stale reads. Defaults to minutes for
            AWS, which guarantees no bound, and to zero for a custom endpoint.
        docker_host: Docker Engine address. Overrides DOCKER_HOST.
        webhooks: Event webhook URLs by alias. The URLs are secrets.
        file_roots: Absolute paths of writable folders by alias.
        http_seconds: Timeout for one request to Stripe or the mail server.
        mail_seconds: Timeout for the mail server to confirm a message. RFC 5321 allows ten minutes.
        stripe_api_base: Stripe API base URL. Overrides `stripe.api_base`.
        stripe_api_key: Stripe secret key. Overrides `stripe.api_key` and STRIPE_API_KEY.
        smtp: Mail server, as host:port.
        smtp_tls: Use implicit TLS. Otherwise STARTTLS is used if the server offers it.
        smtp_username: SMTP login, if any. Setting it makes TLS mandatory.
        smtp_password: SMTP password.
        mail_sender: Sender address. Its domain is also used in Message-IDs.
    """

    model_config = ConfigDict(frozen=True, extra="ignore", hide_input_in_errors=True)

    databases: dict[str, SecretStr] = Field(default_factory=dict)
    git_remotes: dict[str, str] = Field(default_factory=dict)
    webhooks: dict[str, SecretStr] = Field(default_factory=dict)
    file_roots: dict[str, Annotated[str, Field(pattern=r"^/")]] = Field(default_factory=dict)
    s3_endpoint: str | None = None
    ecs_endpoint: str | None = None
    ecs_subnets: str = ""
    ecs_security_groups: str = ""
    ecs_execution_role: str | None = None
    ec2_endpoint: str | None = None
    aws_shown_within: float | None = Field(default=None, ge=0)
    docker_host: str = "unix:///var/run/docker.sock"
    http_seconds: float = Field(default=4.0, gt=0, le=8, examples=[4])
    mail_seconds: float = Field(default=600.0, gt=0, le=600, examples=[600])
    stripe_api_base: str | None = None
    stripe_api_key: SecretStr | None = None
    smtp: str | None = Field(default=None, pattern=r"^.+:[0-9]+$", examples=["mail.example.com:587"])
    smtp_tls: bool = False
    smtp_username: str | None = None
    smtp_password: SecretStr | None = None
    mail_sender: str = "rescind@localhost"

    def database(self, alias: str) -> str:
        """Return the database's connection string. Raise `Refused` if the alias is unknown."""
        return get_configured_entry(
            "database", "RESCIND_DATABASES", _list_databases(self), alias
        ).get_secret_value()

    def git_remote(self, alias: str) -> str:
        """Return the git remote's URL or path. Raise `Refused` if the alias is unknown."""
        return get_configured_entry("git remote", "RESCIND_GIT_REMOTES", self.git_remotes, alias)

    def webhook(self, alias: str) -> str:
        """Return the event webhook's URL. Raise `Refused` if the alias is unknown."""
        return get_configured_entry("webhook", "RESCIND_WEBHOOKS", self.webhooks, alias).get_secret_value()

    def file_root(self, alias: str) -> str:
        """Return the folder's absolute path. Raise `Refused` if the alias is unknown."""
        return get_configured_entry("folder", "RESCIND_FILE_ROOTS", self.file_roots, alias)

    def required(self, field: str) -> str:
        """Return an optional setting as a string. Raise `Refused` if it is not set."""
        value: str | SecretStr | None = getattr(self, field)
        if value is None:
            raise Refused(
                f"RESCIND_{field.upper()} is not set on this worker. Nothing was sent. Set it and restart the worker"
            )
        return value.get_secret_value() if isinstance(value, SecretStr) else value


def settings() -> ToolSettings:
    """Return the tools' settings for the current environment."""
    return load_settings(ToolSettings)


def _list_databases(configured: ToolSettings) -> Mapping[str, SecretStr]:
    if "databases" not in configured.model_fields_set and any(map(os.environ.get, _LIBPQ_TARGET_VARIABLES)):
        return {"default": SecretStr("")}  # libpq completes an empty connection string from its variables
    return configured.databases


DatabaseAlias: TypeAlias = Annotated[str, AliasFrom(lambda: _list_databases(settings()))]
FolderAlias: TypeAlias = Annotated[str, AliasFrom(lambda: settings().file_roots)]
WebhookAlias: TypeAlias = Annotated[str, AliasFrom(lambda: settings().webhooks)]


def load_settings[SettingsT: "ToolSettings"](model: type[SettingsT]) -> SettingsT:
    """Read `ToolSettings`, or a subclass with your own fields, from the environment.

    Raises:
        Refused: A variable is invalid. The message omits its value.
    """
    return cast("SettingsT", _get_loader(frozenset(os.environ.items()))(model))


@functools.lru_cache(maxsize=16)
def _get_loader(_: frozenset[tuple[str, str]]) -> Callable[[type[ToolSettings]], ToolSettings]:
    """Cache per environment, because every request needs the settings and parsing blocks for milliseconds."""
    return functools.cache(_validate_variables)


def _validate_variables(model: type[ToolSettings]) -> ToolSettings:
    try:
        return model.model_validate(read_variables(model))
    except ValidationError as error:
        problem = "; ".join(sorted({_format_setting_error(model, detail) for detail in error.errors()}))
    raise build_settings_error(problem)


def read_variables(model: type[BaseModel]) -> dict[str, Any]:
    """Return the values of the model's non-empty variables by field. Variable names are case-insensitive."""
    variables = {name.upper(): value for name, value in os.environ.items() if value}
    return {
        field: _parse_mapping(name, variables[name]) if _is_mapping_field(model, field) else variables[name]
        for field in model.model_fields
        if (name := _to_env_var_name(field)) in variables
    }


def _parse_mapping(variable: str, value: str) -> Any:
    """Parse a JSON variable, rejecting duplicate aliases and keeping secrets out of the error."""
    try:
        json.loads(value)  # first, because the syntax errors of parse_document quote the text
        return parse_document(value, is_json=True).plain
    except Unreadable as error:
        problem = f"{variable}: {error}"
    except ValueError:
        problem = f"{variable} is not valid JSON. {_JSON_OBJECT_HINT}"
    raise build_settings_error(problem)


def build_settings_error(problem: str) -> Refused:
    """Return the error for an invalid variable."""
    return Refused(
        f"invalid worker environment: {problem}. Nothing was sent. Fix the variable and restart the worker"
    )


def _format_setting_error(model: type[BaseModel], error: ErrorDetails) -> str:
    """Describe a validation error without revealing the variable's value."""
    name = str(error["loc"][0])
    if _is_mapping_field(model, name):
        return f"{_to_env_var_name(name)} is invalid. {_JSON_OBJECT_HINT}"
    limits = (
        error["msg"] if error["type"] in ("greater_than", "less_than_equal", "greater_than_equal") else ""
    )
    return f"{_to_env_var_name(name)} is invalid. {explain_validation_error(model, error).remedy} {limits}".rstrip()


def _to_env_var_name(field: str) -> str:
    return f"RESCIND_{field.upper()}"


def _is_mapping_field(model: type[BaseModel], field: str) -> bool:
    return model.model_fields[field].default_factory is dict


def get_configured_entry[T](kind: str, variable: str, configured: Mapping[str, T], alias: str) -> T:
    """Return the entry for `alias`, or raise `Refused` with the known aliases."""
    if alias in configured:
        return configured[alias]
    aliases = ", ".join(sorted(configured)) or "none"
    raise Refused(
        f"no {kind} {alias!r} is configured on this worker (known: {aliases}). Nothing was sent. Use a known alias, or "
        f"add this one to {variable} and restart the worker"
    )
