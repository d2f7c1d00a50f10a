"""Builds an environment without the user's credentials and endpoints, for local servers and their clients.

Rescind's other settings are kept: without its operator policy or its keys, a worker would silently be less safe.
"""

from collections.abc import Mapping
from pathlib import Path
from urllib.parse import urlsplit

from rescind_dev._docker import NO_DOCKER_HOST

# Variables with these prefixes can name a real account, server, repository, container engine or secret.
FOREIGN_PREFIXES = (
    *("AWS_", "BOTO_", "ECS_", "S3_", "MOTO_", "TEMPORAL_", "GIT_", "GITHUB_", "GITLAB_", "GH_"),
    *("DOCKER_", "COMPOSE_", "BUILDKIT_", "BUILDX_", "CONTAINER_", "PODMAN_", "PG", "SLACK_", "KUBE", "SSH_"),
    *("GOOGLE_", "AZURE_", "STRIPE_", "SMTP_", "MAIL_", "EMAIL_"),
)
FOREIGN_SUFFIXES = ("_PROXY",)
FOREIGN = ("GPG_AGENT_INFO", "NETRC", "SSLKEYLOGFILE", "TEST_SERVER_MODE")

# A RESCIND_ variable is an address or a credential if its name ends like this, which also covers an application's own.
_CONNECTION_SUFFIXES = (
    *("_ADDRESS", "_API_BASE", "_DSN", "_ENDPOINT", "_HOST", "_PORT", "_SOCKET", "_URI", "_URL", "_URLS"),
    *("_DATABASES", "_FILE_ROOTS", "_GIT_REMOTES", "_SMTP", "_WEBHOOK", "_WEBHOOKS"),
    *("_ECS_EXECUTION_ROLE", "_ECS_SECURITY_GROUPS", "_ECS_SUBNETS"),
    *("_KEY", "_PASSWORD", "_SECRET", "_TLS", "_TOKEN", "_USERNAME"),
)
# An operator policy needs these credentials to verify decisions. No tool uses them.
_OPERATOR_CREDENTIALS = ("RESCIND_SSH_KEY", "RESCIND_CONSOLE_SESSION_KEY", "RESCIND_CONSOLE_CLIENT_SECRET")
# These are only shown as links, and belong to the local servers if they are on this machine.
_LINKS = ("RESCIND_CONSOLE_URL", "RESCIND_WEB_UI_URL")

BLANK_FILES = (
    *(
        "AWS_CONFIG_FILE",
        "AWS_SHARED_CREDENTIALS_FILE",
        "BOTO_CONFIG",
        "TEMPORAL_CONFIG_FILE",
        "TEMPORAL_ENV_FILE",
    ),
    *("NETRC", "PGPASSFILE", "PGSERVICEFILE", "GIT_CONFIG_GLOBAL", "GIT_CONFIG_SYSTEM"),
)
EMPTY_FOLDERS = ("DOCKER_CONFIG", "PGSYSCONFDIR", "AWS_DATA_PATH", "GIT_TEMPLATE_DIR")


def isolated(base: Mapping[str, str], directory: Path) -> dict[str, str]:
    """Return `base` without credentials and endpoints, and with empty configuration files in `directory`."""
    kept = {name: value for name, value in base.items() if _is_kept(name, base)}
    empty = directory / "empty"
    empty.mkdir(parents=True, exist_ok=True)
    blank = empty / "blank"
    if not blank.exists():
        blank.touch(mode=0o600)
    return {
        **kept,
        **{name: str(blank) for name in BLANK_FILES},
        **{name: str(empty) for name in EMPTY_FOLDERS},
        "AWS_EC2_METADATA_DISABLED": "true",
        "DOCKER_HOST": NO_DOCKER_HOST,
        "GIT_CONFIG_NOSYSTEM": "1",
        "GIT_ATTR_NOSYSTEM": "1",
        "GIT_TERMINAL_PROMPT": "0",
        "PGGSSENCMODE": "disable",
        "PGSSLMODE": "disable",
        "NO_PROXY": "*",
        "no_proxy": "*",
    }


def is_foreign(name: str) -> bool:
    """Return True if the variable could point a client at a real system."""
    upper = name.upper()
    if upper.startswith("RESCIND_") and upper.endswith(_CONNECTION_SUFFIXES):
        return upper not in _OPERATOR_CREDENTIALS
    return upper.startswith(FOREIGN_PREFIXES) or upper.endswith(FOREIGN_SUFFIXES) or upper in FOREIGN


def _is_kept(name: str, base: Mapping[str, str]) -> bool:
    if name in _LINKS:
        return _is_loopback_url(base[name])
    if name == "SSH_AUTH_SOCK":
        return bool(base.get("RESCIND_SSH_KEY"))  # the operator's key may be in the agent
    return not is_foreign(name)


def _is_loopback_url(url: str) -> bool:
    try:
        return urlsplit(url).hostname in ("localhost", "127.0.0.1", "::1")
    except ValueError:
        return False
