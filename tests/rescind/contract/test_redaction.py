"""What is taken out of other people's words before they leave this process."""

from urllib.parse import quote

import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from pydantic import JsonValue

from rescind._core.contract._redaction import (
    has_redaction_marker,
    is_rescind_activity,
    mask_quoted_passwords,
    redact_message,
    redact_secrets,
)
from rescind.evidence._url_passwords import mask_url_password
from rescind.mcp._records import is_credential


def test_secrets_in_data(monkeypatch: pytest.MonkeyPatch) -> None:
    """Values of secret variables and passwords in addresses go, wherever they stand; short and other ones stay."""
    monkeypatch.setenv("SOME_API_KEY", "sk-12345678")
    monkeypatch.setenv("SHORT_TOKEN", "abc")
    monkeypatch.setenv("SOME_DSN", "postgresql://user:hunter2hunter2@host/db")
    monkeypatch.setenv("SOME_PLACE", "a-bucket-of-mine")
    said: JsonValue = {
        "a": ["x sk-12345678 y", 7, None, True],
        "sk-12345678": "hunter2hunter2 abc a-bucket-of-mine",
    }
    assert redact_secrets(said) == {
        "a": ["x [SOME_API_KEY] y", 7, None, True],
        "[SOME_API_KEY]": "[SOME_DSN] abc a-bucket-of-mine",
    }


@pytest.mark.parametrize(
    ("name", "template", "secret"),
    [
        ("SOME_DSN", "host=db password={} dbname=shop", "hunter2&hunter2"),
        ("SOME_DSN", "password = '{}' host=db", "hunter2 hunter2"),
        ("SOME_DSN", "postgresql://db/shop?user=app&password={}&sslmode=require", "hunter2hunter2"),
        ("SOME_DSN", "postgresql://app:{}@db/shop", "my p@ss/word"),
        ("SOME_DSN", "postgresql://app:p@{}@db/shop", "hunter2hunter2"),  # which libpq reads as the host
        ("SOME_DSN", '{{"a": "postgresql://me@corp:{}@db/a", "b": "postgresql://app:b@db"}}', "hunter2 h/2"),
        ("SOME_DSN", "postgresql://db/shop?password={}&sslmode=require", "hunter2 hunter2"),
        ("SOME_DSN", "host=db password={} dbname=shop", "hunter2 hunter2"),
        ("RESCIND_KEYS", f"new:{'A' * 43}=,old:{{}}= digest:{'C' * 43}=", "B+/" + "b" * 40),
    ],
)
def test_secret_inside_a_setting_is_redacted_when_quoted_alone(
    monkeypatch: pytest.MonkeyPatch, name: str, template: str, secret: str
) -> None:
    monkeypatch.setenv(name, template.format(secret))
    assert redact_secrets(f"rejected <{secret}> at db") == f"rejected <[{name}]> at db"


@pytest.mark.parametrize("password", ["it's a secret", "it's-a-secret", "back\\slash123", "p@ss&word123"])
def test_escaped_password_is_redacted_in_both_spellings(
    monkeypatch: pytest.MonkeyPatch, password: str
) -> None:
    escaped = quote(password, safe="")
    for dsn in (
        make_conninfo(host="db", password=password),
        make_conninfo(host="db", sslpassword=password),
        f"postgresql://app:{escaped}@db",
        f"postgresql://db?password={escaped}",
    ):
        monkeypatch.setenv("shop_dsn", dsn)
        assert redact_secrets(f"<{password}>") == "<[SHOP_DSN]>"
        assert conninfo_to_dict(str(redact_secrets(dsn))) == {
            key: "[SHOP_DSN]" if key.endswith("password") else value
            for key, value in conninfo_to_dict(dsn).items()
        }
        assert has_redaction_marker(str(redact_secrets(password)))


def test_secret_that_contains_another_is_redacted_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SHORT_PASSWORD", "hunter22")
    monkeypatch.setenv("LONG_PASSWORD", "hunter22-Xy81k")
    assert redact_secrets("hunter22-Xy81k, hunter22") == "[LONG_PASSWORD], [SHORT_PASSWORD]"


def test_path_after_a_port_is_redacted_only_as_a_password(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("APP_IMAGE", "https://registry.local:5000/team/production@sha256:ab")
    monkeypatch.setenv("APP_DSN", dsn := "postgresql://app:1234/hunter2hunter2@db/shop")
    assert redact_secrets("deployed to production") == "deployed to production"
    for quoted in (dsn, "1234/hunter2hunter2", 'database "hunter2hunter2@db/shop"'):
        assert "hunter2" not in f"{redact_secrets(quoted)} {mask_url_password(quoted, dsn)}"
    message = 'port 5432 failed: database "customers" does not exist'
    assert mask_url_password(message, "postgresql://db:5432/customers?user=me@corp") == message


def test_digits_that_are_no_port_are_part_of_the_password(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("APP_DSN", dsn := "postgresql://app:20240915/Spring@db/shop")
    message = 'invalid port number: "20240915"'
    assert "20240915" not in f"{redact_secrets(message)} {mask_url_password(message, dsn)}"


@pytest.mark.parametrize(
    ("message", "masked"),
    [
        ("for url 'https://shop:pw@billing/refunds'", "for url 'https://shop:•••@billing/refunds'"),
        ("redis://:p@ss@cache:6379 is down", "redis://:•••@cache:6379 is down"),
        ("postgresql://db/shop?password=pw&user=app", "postgresql://db/shop?password=•••&user=app"),
        ("GET /v1?apiKey=a1b2c3d4&page=2 failed", "GET /v1?apiKey=•••&page=2 failed"),
        ("'https://s3/a?X-Amz-Signature=0f3a9c1d'", "'https://s3/a?X-Amz-Signature=•••'"),
        ("https://ghp_16C7e42F292c@git/shop", "https://•••@git/shop"),
        ("https://sk_live_16C7e42F:@billing", "https://•••:@billing"),
        ("postgresql://shop_reader@db/shop", None),
        ("https://billing/charges?idempotency_key=order-17-charge&key=colour", None),
        ("https://shop:[BILLING_URL]@billing", None),
        ("https://billing:8443/users/ada@example.com", None),
        ('["https://billing:8443","ada@example.com"]', None),
    ],
)
def test_password_of_any_url_is_masked(message: str, masked: str | None) -> None:
    assert mask_quoted_passwords(message) == (masked or message)


@pytest.mark.parametrize(
    ("name", "template", "secret"),
    [
        ("STRIPE_API_KEY_LIVE", "{}", "sk_live_onlylowercase"),
        ("SECRET_KEY_BASE", "{}", "0f3a9c1d77be4410"),
        ("DB_PASS", "{}", "sunshine"),
        ("MYSQL_PWD", "{}", "hunter2hunter2"),
        ("GITHUB_PAT", "{}", "ghp_16C7e42F292c"),
        ("AWS_SECRET_2", "{}", "/Jalr/K7MDENG/bPxRfiCY"),
        ("PARTNER_API_KEYS", "first-key-1,{}", "second-key-2"),
        ("SLACK_URL", "https://hooks.example.com/{}", "services/T01/B02/Xy81kQ"),
        ("ORDERS_WEBHOOK", "https://chat.example.com/{}", "in/qwhzkdnvbeuslapqmz"),
        ("RATES_URL", "https://rates.example.com/v1?base=eur&api_key={}&page=2", "a1b2c3d4e5"),
        ("REPOSITORY", "git+https://{}@git.example.com/shop", "ghp_16C7e42F292c"),
    ],
)
def test_secret_is_recognized_by_a_word_of_its_name_or_its_place_in_a_url(
    monkeypatch: pytest.MonkeyPatch, name: str, template: str, secret: str
) -> None:
    monkeypatch.setenv(name, template.format(secret))
    assert redact_secrets(f"rejected <{secret}>") == f"rejected <[{name}]>"
    assert mask_quoted_passwords(redacted := str(redact_secrets(template.format(secret)))) == redacted
    assert is_credential(name, template.format(secret))  # so an MCP proxy does not save it


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("AWS_ACCESS_KEY_ID", "AKIA0000EXAMPLE"),
        ("DB_PASSWORD_FILE", "db-password.txt"),
        ("GOOGLE_APPLICATION_CREDENTIALS", "/Users/Ada/shop.json"),
        ("TLS_KEY_LIVE", "/run/secrets/tls"),
        ("TOKEN_STORE", "postgres"),
        ("TOKEN_SERVICE", "https://login.example.com/oauth2"),
        ("MAX_TOKENS", "10000000"),
        ("KEYCLOAK_REALM", "shop-staff-2"),
        ("PWD", "/Shop2026"),
        ("WEBHOOK_URL", "https://shop.example.com/v1/webhooks/payments"),
        ("REPOSITORY", "https://deployer@git.example.com/shop?sort_key=created_at"),
    ],
)
def test_harmless_setting_stays_readable(monkeypatch: pytest.MonkeyPatch, name: str, value: str) -> None:
    monkeypatch.setenv(name, value)
    assert mask_quoted_passwords(str(redact_secrets(value))) == value


@pytest.mark.parametrize(
    ("settings", "message", "masked"),
    [
        ({"ROUTING_KEY": "payments"}, "payments_not_allowed: no payments today", None),
        ({"PARTITION_KEY": "customer_id"}, "unknown customer_id 7", None),
        ({"POSTGRES_PASSWORD": "postgres", "BROKER_PASSWORD": "password"}, "postgres: wrong password", None),
        ({"SHOP_URL": "postgresql://payments:payments@db/shop"}, "no payments today", None),
        ({"SHOP_USER": "payments", "SHOP_PASSWORD": "payments"}, "no payments today", None),
        ({"DB_PASS": "sunshine"}, "sunshine_tours refused 'sunshine'", "sunshine_tours refused '[DB_PASS]'"),
        ({"SHOP_URL": "postgresql://app:sunshine@db/shop"}, "refused 'sunshine'", "refused '[SHOP_URL]'"),
        ({"SIGNING_KEY": "sunshine"}, "refused 'sunshine'", "refused '[SIGNING_KEY]'"),
        ({"ROUTING_KEY": "0f3a9c1d77be4410"}, "key_0f3a9c1d77be4410", "key_[ROUTING_KEY]"),
    ],
)
def test_error_keeps_the_ordinary_words_that_a_program_may_read(monkeypatch, settings, message, masked):
    for name, value in settings.items():
        monkeypatch.setenv(name, value)
    with is_rescind_activity.set(True):
        assert redact_message(message) == (masked or message)


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        ("ROUTING_KEY", "payments", "/teams/payments"),
        ("POSTGRES_PASSWORD", "postgres", "postgresql://db"),
        ("PARTITION_KEY", "customer_id", "customer_id"),
        ("JIRA_PROJECT_KEY", "PLATFORM", "PLATFORM-17"),
        ("TOKEN_ISSUER", "acme.com", "ann@acme.com"),
        ("PASSWORD_RESET_FROM", "support@acme.com", "support@acme.com"),
    ],
)
def test_plain_setting_stays_readable(
    monkeypatch: pytest.MonkeyPatch, name: str, value: str, text: str
) -> None:
    monkeypatch.setenv(name, value)
    assert redact_secrets({text: text}) == {text: text}


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("SERVICE_KEY", "hunter2pass"),
        ("SERVICE_KEY", "kJhGfDsAqWeRtYuIoPzX"),
        ("SENDGRID_KEY", "SG.ngeVfQFYQlKU0ufo8x5d1A.TwL2iGABf9DHoTf"),
        ("TOKEN_PROD", "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiIxIn0.dozjgNryP4J3jVmNHl0w5N"),
        ("DB_PASSWORD_PROD", "Summer2024!"),
        ("MAIL_API_KEY", "correct-horse"),
        ("JWT_KEY", "my-super-secret-jwt-key"),
        ("DB_PASSWORD", "swordfish"),
        ("SMTP_PASS", "admin@acme.com"),
        ("GITHUB_PAT", "token.acme.com"),
    ],
)
def test_secret_that_resembles_a_plain_setting_is_masked(
    monkeypatch: pytest.MonkeyPatch, name: str, value: str
) -> None:
    monkeypatch.setenv(name, value)
    assert redact_secrets(f"mysql -p{value}") == f"mysql -p[{name}]"
