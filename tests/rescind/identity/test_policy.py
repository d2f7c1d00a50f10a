"""The policy file, and the verification of proofs without a server."""

import base64
import fnmatch
import json
import subprocess
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta
from itertools import product
from pathlib import Path

import pytest
from pydantic import ValidationError

from rescind._core.contract._tool import _TOOL_NAME_PATTERN
from rescind._core.identity._ssh import verify_ssh_signature
from rescind._core.identity._tool_patterns import require_matchable_pattern
from rescind._core.identity._verifier import ProofVerifier
from rescind.identity import (
    LoginVerifier,
    Operator,
    OperatorPolicy,
    PolicyError,
    Proof,
    ProofRejected,
    SigningError,
    Statement,
    sign_statement,
)
from tests.rescind.identity.conftest import People

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ1bAYEsSEnHDsAP8X6oLCFIWBXSNRaGXhnJ1EGMnyRM"
LOGIN = '[login]\nissuer = "https://login.example.com"\nclient_id = "rescind"\n'
STATEMENT = Statement.for_approval("approve", "namespace/order/run", "pay#1", digest="0" * 64, note=None)


def make_policy(people: People, **login: str) -> OperatorPolicy:
    return OperatorPolicy.model_validate(
        {
            "login": {"issuer": people.issuer, "client_id": "rescind"} | login,
            "people": {"anna@example.com": {"groups": ["finance"]}},
            "rules": [{"tools": "payments.*", "groups": ["finance"]}],
        }
    )


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "at least one person"),
        ("[people.anna", "Expected"),
        ("```toml\n[people.anna]\n```", "Markdown fence"),
        ("rules = []\n[people.anna]", "rules is empty"),
        ('[people.anna]\ngroup = ["x"]', "people.anna.group"),
        ('[people.anna]\nkeys = ["~/.ssh/id_ed25519.pub"]', "people.anna.keys"),
        (f'[people.anna]\nkeys = ["{KEY} laptop"]\n[people.ben]\nkeys = ["{KEY}"]', "same name or key"),
        (f'[people.anna]\nkeys = ["{KEY[:-8]}"]', "people.anna.keys"),
        ('[people.anna]\n[[rules]]\ntools = "pay*"\n[[rules]]\ntools = "payments.*"', "never applies"),
        ("[people.anna]\n[people.Anna]", "same name or key"),
        (f'{LOGIN}[people.anna]\nkeys = ["{KEY}"]', "email address"),
        (f'{LOGIN.replace("https", "http")}[people."a@b"]', "login.issuer"),
        ('[people.anna]\n[[rules]]\ntools = "*"\ngroups = ["finanse"]', "finanse"),
        ('[people.anna]\n[[rules]]\ntools = "*"\ngroups = []', "rules.0.groups"),
    ],
)
def test_invalid_policy_file_raises_policy_error(tmp_path: Path, text: str, problem: str) -> None:
    """A mistake that could admit the wrong people, or count one person twice, is an error."""
    (path := tmp_path / "operators.toml").write_text(text)
    with pytest.raises(PolicyError, match=problem):
        OperatorPolicy.load(path)


def test_error_of_a_policy_with_many_mistakes_is_short(tmp_path: Path) -> None:
    (path := tmp_path / "operators.toml").write_text("".join(f"key{n} = 1\n" for n in range(5000)))
    with pytest.raises(PolicyError, match="4990 more") as raised:
        OperatorPolicy.load(path)
    assert len(str(raised.value)) < 2000


@pytest.mark.parametrize(
    "pattern",
    [
        "payments.*, billing.*",
        "Payments.*",
        "payments.* ",
        "payments",
        "payments.",
        "pay-ments.*",
        ".*",
        "*.",
        "a..*",
        "a.1*",
        "??",
        "a.[A-Z]*",
        "a.{b,c}",
        "a.[b",
    ],
)
def test_rule_that_can_match_no_tool(pattern: str) -> None:
    with pytest.raises(ValidationError, match="can match no tool"):
        OperatorPolicy.model_validate({"people": {"anna": {}}, "rules": [{"tools": pattern}]})


def test_rule_loads_exactly_if_some_tool_name_matches() -> None:
    """Compare every short pattern with the names that `Tool` accepts."""
    texts = ("".join(text) for size in range(3, 7) for text in product("ab1.", repeat=size))
    names = [*filter(_TOOL_NAME_PATTERN.fullmatch, texts)]
    for size in range(1, 5):
        for pattern in map("".join, product(["a", "1", ".", "*", "?", "[!a]"], repeat=size)):
            with (
                nullcontext()
                if fnmatch.filter(names, pattern)
                else pytest.raises(ValueError, match="no tool")
            ):
                require_matchable_pattern(pattern)


def test_policy_from_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A named file must exist, and may be saved with a BOM and CRLF."""
    assert OperatorPolicy.load() is None
    monkeypatch.setenv("RESCIND_OPERATORS", str(path := tmp_path / "operators.toml"))
    with pytest.raises(PolicyError):
        OperatorPolicy.load()
    path.write_bytes('\ufeff[people."Zoë"]\r\ngroups = ["a"]\r\n'.encode())
    policy = OperatorPolicy.load()
    assert policy is not None
    policy.require_permission(policy.find_operator("zoë"), ["any.tool"])


def test_digest_is_that_of_the_last_release() -> None:
    """With another digest, an upgrade would discard every approval that still needs a second person."""
    policy = OperatorPolicy.model_validate(
        {
            "login": {"issuer": "https://login.example.com", "client_id": "rescind"},
            "people": {"anna@example.com": {"groups": ["finance"]}},
            "rules": [{"tools": "payments.*", "groups": ["finance"]}],
        }
    )
    assert policy.digest == "1eb11cace9bb4cc3"


@pytest.mark.ci
def test_tool_without_a_rule(people: People) -> None:
    """Permission is needed for every tool, and no operator has it for a tool that no rule matches."""
    policy, anna = make_policy(people), Operator("anna@example.com", frozenset({"finance"}))
    policy.require_permission(anna, ["payments.refund"])
    assert policy.list_unused_patterns(["payment.refund"]) == ["payments.*"]
    assert policy.digest == make_policy(people).digest != make_policy(people, name_claim="sub").digest
    for tools in (["payments.refund", "mail.send"], []):
        with pytest.raises(ProofRejected, match="no rule"):
            policy.require_permission(anna, tools)


@pytest.mark.ci
def test_worker_without_ssh_keygen(policy_file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It fails on start-up rather than at the first decision."""
    monkeypatch.setenv("PATH", "")
    with pytest.raises(PolicyError, match="ssh-keygen"):
        ProofVerifier(OperatorPolicy.load(policy_file))


@pytest.mark.ci
def test_signature_for_git(people: People, policy_file: Path) -> None:
    """A listed key's signature of the same text for another purpose is no proof."""
    command = ["ssh-keygen", "-Y", "sign", "-n", "git", "-f", people.keys / "anna"]
    signed = subprocess.run(command, input=STATEMENT.text, capture_output=True, text=True, check=True)
    with pytest.raises(ProofRejected, match="not valid"):
        verify_ssh_signature(
            OperatorPolicy.load(policy_file), Proof(statement=STATEMENT.text, signature=signed.stdout)
        )


@pytest.mark.ci
def test_signing_without_setting_uses_default_ssh_key(
    people: People, policy_file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without a setting, the standard key in the home folder signs."""
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(SigningError):
        sign_statement(STATEMENT)
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh/id_ecdsa").symlink_to(people.keys / "ben")
    assert (
        verify_ssh_signature(OperatorPolicy.load(policy_file), sign_statement(STATEMENT)).name
        == "ben@example.com"
    )


@pytest.mark.ci
async def test_login_verifier_rejects_invalid_tokens(people: People) -> None:
    """A token must be signed, current, for this client and nonce, and name a verified, listed address."""
    verifier, nonce = LoginVerifier(make_policy(people)), STATEMENT.nonce
    token = (await people.log_in("anna", STATEMENT)).signature
    assert await verifier.verify(token, nonce=nonce) == Operator("anna@example.com", frozenset({"finance"}))
    with pytest.raises(ProofRejected, match="login has expired"):
        await verifier.verify(token, nonce=nonce, now=datetime.now(UTC) + timedelta(hours=2))
    header, claims, signature = token.split(".")
    unsigned = base64.urlsafe_b64encode(json.dumps({"alg": "none"}).encode()).decode().rstrip("=")
    other = (await people.log_in("stranger", STATEMENT)).signature
    cases = {
        f"{unsigned}.{claims}.": "public-key algorithm",
        f"{header}.{other.split('.')[1]}.{signature}": "no key of the provider",
        other: "not an operator",
        (await people.log_in("anna", STATEMENT, client_id="wiki")).signature: "Audience",
        (await people.log_in("anna", STATEMENT, email_verified=False)).signature: "not verified the address",
        (await people.log_in("anna", STATEMENT.model_copy(update={"id": "x"}))).signature: "another decision",
    }
    for invalid, reason in cases.items():
        with pytest.raises(ProofRejected, match=reason):
            await verifier.verify(invalid, nonce=nonce)


@pytest.mark.ci
async def test_groups_from_the_provider(people: People) -> None:
    """They count only if the policy names the claim, and admit only members of a rule's group."""
    member = (await people.log_in("dora", STATEMENT, roles=["finance"])).signature
    outsider = (await people.log_in("eric", STATEMENT, roles=["sales"])).signature
    verifier = LoginVerifier(make_policy(people, groups_claim="roles"))
    assert (await verifier.verify(member, nonce=None)).groups == {"finance"}
    for rejecting, token in ((verifier, outsider), (LoginVerifier(make_policy(people)), member)):
        with pytest.raises(ProofRejected, match="not an operator"):
            await rejecting.verify(token, nonce=None)


@pytest.mark.ci
async def test_provider_without_a_configuration(people: People) -> None:
    """The login is rejected rather than left waiting."""
    verifier = LoginVerifier(make_policy(people, issuer=f"{people.issuer}/missing"))
    with pytest.raises(ProofRejected, match="cannot read the configuration"):
        await verifier.verify((await people.log_in("anna", STATEMENT)).signature, nonce=None)
