"""Chooses what a module finds on import in place of the variables that the local services remove.

A module may require such a variable, but a client that it creates must not reach the user's account. So only a
setting that is known to be harmless, such as `S3_BUCKET`, keeps its value, and `GITHUB_TOKEN` gets a placeholder.
"""

import re
from collections.abc import Mapping

_HOST = "placeholder.invalid"  # this top-level domain never resolves
_SWITCH_VALUES = ("", "0", "1", "true", "false", "yes", "no", "on", "off")
_URL_SCHEME = re.compile(r"[a-z][a-z0-9+.-]*://", re.IGNORECASE)

# A short number is a setting such as `STRIPE_FEE_PERCENT=2.9`, unless its name says that it is an address or a secret.
_SHORT_NUMBER = re.compile(r"\d{1,5}(\.\d{1,5})?")
_SENSITIVE_NUMBER = re.compile(r"(PORT|_ID|PIN|KEY|TOKEN|SECRET|PASS|PASSCODE|PASSWORD|PWD)$")

# These are neither credentials nor addresses. A bucket is harmless only on AWS, whose endpoint is replaced.
_HARMLESS_NAME = re.compile(
    r"(AWS|S3|ECS)(_\w+)?_(BUCKET|CLUSTER|PREFIX|REGION)(_NAME)?"
    r"|\w+_(BRANCH|COMMIT|CURRENCY|FROM|LEVEL|REF|SENDER|SHA|SUBJECT|TAG|TASK_QUEUE|TIMEOUT|VERSION)"
)

# The clients of the local services read these themselves, and a placeholder would break them: boto3 raises for an
# AWS_PROFILE that does not exist. So these stay unset.
_CLIENT_OPTION = re.compile(
    r"AWS_(ACCOUNT_ID_|AUTH_|CA_BUNDLE|CONTAINER_|CREDENTIAL_|CSM_|DEFAULT_PROFILE|DEFAULTS_|DISABLE_|EC2_METADATA_)"
    r"|AWS_(ENDPOINT_|IGNORE_|IMDS_|MAX_ATTEMPTS|METADATA_|PROFILE|REQUEST_|RESPONSE_|RETRY_)"
    r"|AWS_(S3_DISABLE_|S3_US_|S3_USE_|SIGV4A_|STS_|USE_|WEB_IDENTITY_)"
    r"|BOTO_|MOTO_"
    r"|DOCKER_(CERT_|CONTEXT|TLS)"
    r"|GIT_(ALTERNATE_|COMMON_DIR|CONFIG|DIR$|EXEC_|INDEX_|NAMESPACE|OBJECT_|PYTHON_|TRACE|WORK_TREE)"
    r"|PG(CHANNEL|CLIENT|DATESTYLE|GEQO|GSS|HOSTADDR|KRB|LOAD|MAX|MIN|OPTIONS|REQUIRE|SERVICE|SSL|TARGET|TZ)"
    r"|RESCIND_(ALERT_|APPROVERS_|CONSOLE_URL|DOCKER_|ECS_|SANDBOX_DSN|SMTP_|TEST_|WEB_UI_)"
    r"|TEMPORAL_(API_KEY|CLIENT_|CODEC_|GRPC_|PROFILE|SERVER_CA_|TLS)"
    r"|(ALL|HTTPS?)_PROXY|SSLKEYLOGFILE"
)


def build_import_settings(shell: Mapping[str, str], local: Mapping[str, str]) -> dict[str, str]:
    """Return the variables to set during the imports, for those of `shell` that the environment `local` lacks."""
    replaced = {name.upper() for name in local}  # the tools read either spelling
    return {
        name: _choose_value(name, value)
        for name, value in shell.items()
        if name.upper() not in replaced and not _CLIENT_OPTION.match(name.upper())
    }


def _choose_value(name: str, value: str) -> str:
    """Return the value if it is harmless, or else a placeholder of the same form, which the module may parse."""
    if value.lower() in _SWITCH_VALUES:
        return value
    if scheme := _URL_SCHEME.match(value):
        return f"{scheme[0]}{_HOST}"
    if _HARMLESS_NAME.fullmatch(name.upper()):
        return value
    if _SHORT_NUMBER.fullmatch(value) and not _SENSITIVE_NUMBER.search(name.upper()):
        return value
    if value.isdecimal():
        return "0"
    if value.startswith("{"):
        return "{}"
    if value.startswith("["):
        return "[]"
    if "@" in value:
        return f"placeholder@{_HOST}"
    return _HOST
