"""The operator policy: who the operators are, and who may decide about which tools."""

import base64
import hashlib
import json
import os
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from itertools import combinations
from pathlib import Path
from typing import Annotated, Self
from urllib.parse import urlsplit

from pydantic import AfterValidator, Field, ValidationError, model_validator

from rescind._core.contract._errors import format_validation_errors, truncate_text
from rescind._core.contract._models import FrozenModel
from rescind._core.identity._errors import PolicyError, ProofRejected
from rescind._core.identity._toml import parse_toml
from rescind._core.identity._tool_patterns import require_matchable_pattern
from rescind._core.protocol._input_files import read_text_file
from rescind._core.protocol._operator_input import OperatorName

_MAX_PROBLEMS = 10
_POLICY_VARIABLE = "RESCIND_OPERATORS"


@dataclass(frozen=True, slots=True)
class Operator:
    """A verified person.

    Attributes:
        name: In lower case, and the same for the person's keys and login.
        groups: The groups from the policy and from the login.
        groups_problem: Why the login had no groups although the policy expects them.
    """

    name: str
    groups: frozenset[str]
    groups_problem: str = field(default="", compare=False, repr=False)


def _normalize_public_key(line: str) -> str:
    """Return an OpenSSH public key without its comment. Raise ValueError for a certificate or a malformed line."""
    words = line.split()
    kind = words[0] if words else ""
    encoded = words[1] if len(words) > 1 else ""
    try:
        blob = base64.b64decode(encoded, validate=True)
    except ValueError:
        blob = b""
    is_certificate = "-cert-" in kind
    if not _is_key_of_kind(blob, kind) or is_certificate:
        raise ValueError("expected the line of a .pub file, such as `ssh-ed25519 AAAA...`")
    return f"{kind} {base64.b64encode(blob).decode()}"


def _is_key_of_kind(blob: bytes, kind: str) -> bool:
    """Return whether the blob is a complete SSH key of a kind such as `ssh-ed25519`.

    A key is a sequence of fields, each preceded by its length in four bytes. The first field is the kind.
    """
    if not kind or not blob.startswith(len(kind).to_bytes(4) + kind.encode()):
        return False
    end = 0
    while end < len(blob):
        end += 4 + int.from_bytes(blob[end : end + 4])
    return end == len(blob)


def require_secure_url(url: str) -> str:
    """Return the URL. Raise ValueError unless it uses HTTPS or a loopback host."""
    parts = urlsplit(url)
    is_loopback = parts.scheme == "http" and parts.hostname in ("localhost", "127.0.0.1", "::1")
    is_https = parts.scheme == "https" and bool(parts.hostname)
    if not is_loopback and not is_https:
        raise ValueError("expected an https URL; http is allowed only for localhost")
    return url


class LoginSettings(FrozenModel, extra="forbid"):
    """The OpenID Connect provider.

    Attributes:
        issuer: The issuer, exactly as it appears in ID tokens.
        client_id: The console's client ID.
        name_claim: The claim that holds the person's name in `people`.
        groups_claim: The claim that holds further groups. If it is set, members of a rule's group need not be listed.
    """

    issuer: Annotated[str, AfterValidator(require_secure_url)]
    client_id: str = Field(min_length=1)
    name_claim: str = "email"
    groups_claim: str | None = None


class Person(FrozenModel, extra="forbid"):
    """An operator's SSH public keys and groups."""

    keys: tuple[Annotated[str, AfterValidator(_normalize_public_key)], ...] = ()
    groups: frozenset[str] = frozenset()


class Rule(FrozenModel, extra="forbid"):
    """Who may decide about some tools.

    Attributes:
        tools: A tool name, or a pattern such as `payments.*`.
        groups: The members of these groups may decide. None allows every operator.
        pre_approval: Whether a workflow's input may approve these tools in advance.
    """

    tools: Annotated[str, Field(min_length=1, max_length=500), AfterValidator(require_matchable_pattern)]
    groups: frozenset[str] | None = Field(default=None, min_length=1)
    pre_approval: bool = True


class OperatorPolicy(FrozenModel, extra="forbid"):
    """The operators and their permissions, as read from a TOML file.

    A lock release needs permission for all of the holder's tools. Replanning is the tool `plan.go_on`. A pattern that
    no tool name can match is an error, and a worker warns about a rule that matches none of its tools. After you turn
    on a policy, cancel any unsigned undo that still waits for approval, and request it again.

    A change to the policy discards incomplete approvals. If a step needs two approvers, as with `risk=Risk.CRITICAL`,
    and only one has approved it so far, that person must approve again.

    The console requests the scopes `openid email profile`. If the provider advertises them, it also uses the scope
    `groups` and the `claims` parameter. An address with `email_verified: false` is rejected. With Entra ID, you can
    also use `name_claim = "oid"`, and app roles with `groups_claim = "roles"`.

    Attributes:
        login: The OpenID Connect provider, if operators can log in.
        people: The operators by name. With a login, the name is the value of its `name_claim`, in any letter case.
        rules: The first rule that matches a tool applies. Without a match, no operator may decide.
    """

    login: LoginSettings | None = None
    people: dict[OperatorName, Person] = Field(default={})
    rules: tuple[Rule, ...] = Field(default=(Rule(tools="*"),), max_length=1000)

    @classmethod
    def load(cls, path: str | os.PathLike[str] | None = None) -> Self | None:
        """Read a policy file, by default the one named by `RESCIND_OPERATORS`. Return None if neither names one.

        Raises:
            PolicyError: The file is unreadable or invalid.
        """
        source = path
        if source is None:
            source = os.environ.get(_POLICY_VARIABLE, "").rstrip("\r\n")
            if not source or is_policy_declined():
                return None
        try:
            return cls.model_validate(parse_toml(read_text_file(Path(source).expanduser())))
        except ValidationError as error:
            problems = format_validation_errors(error, "policy")
            problem = "; ".join(truncate_text(each, 300) for each in problems[:_MAX_PROBLEMS])
            if len(problems) > _MAX_PROBLEMS:
                problem += f"; and {len(problems) - _MAX_PROBLEMS} more"
        except (ValueError, RuntimeError) as error:  # `~name` of an unknown user raises RuntimeError
            problem = str(error)
        raise PolicyError(
            f"Cannot use the operator policy {os.fspath(source)!r}: {problem}. Nothing was started. Correct the file."
        )

    @model_validator(mode="after")
    def _require_one_identity_per_person(self) -> Self:
        """Reject a policy under which one person could act under two names, and so count as two approvers."""
        owners: dict[str, str] = {}  # the person to whom each normalized name and each key belongs
        for name, person in self.people.items():
            if self.login and self.login.name_claim == "email" and "@" not in name:
                raise ValueError(f"name {name!r} by the email address of their login")
            for entry in (_normalize_name(name), *person.keys):
                if owners.setdefault(entry, name) != name:
                    raise ValueError(f"{owners[entry]!r} and {name!r} have the same name or key")
        return self

    @model_validator(mode="after")
    def _require_known_groups(self) -> Self:
        # With a groups claim, the provider can supply members that the policy does not list.
        if self.login and self.login.groups_claim:
            return self
        if not self.people:
            raise ValueError("list at least one person, or set login.groups_claim")
        groups_with_members = {group for person in self.people.values() for group in person.groups}
        if empty_groups := self._list_rule_groups() - groups_with_members:
            raise ValueError(f"no person is in the group {min(empty_groups)!r}, which a rule names")
        return self

    @model_validator(mode="after")
    def _require_reachable_rules(self) -> Self:
        if not self.rules:  # `min_length` would add a misleading error to that of each invalid rule
            raise ValueError("rules is empty; add a rule, or leave it out to allow every listed person")
        for earlier, later in combinations((rule.tools for rule in self.rules), 2):
            # A pattern hides a later one if it matches that pattern's text, as `payments.*` matches `payments.re*`.
            # That test is invalid with `?` or `[`, which could match a wildcard of the later pattern literally.
            has_only_stars = {"?", "["}.isdisjoint(earlier)
            if earlier == later or (has_only_stars and fnmatchcase(later, earlier)):
                raise ValueError(
                    f"the rule for {later!r} never applies; move it before the rule for {earlier!r}"
                )
        return self

    @property
    def digest(self) -> str:
        """A short hash of the settings, for the journal."""
        # The ledger discards incomplete approvals that were given under another digest. A new or renamed field of these
        # models changes the digest of every policy, and so has that effect on upgrade.
        text = json.dumps(self.model_dump(), sort_keys=True, default=sorted)
        return hashlib.sha256(text.encode()).hexdigest()[:16]

    def list_unused_patterns(self, tools: Collection[str]) -> list[str]:
        """Return the rules' patterns that match none of the tools."""
        return [rule.tools for rule in self.rules if not any(fnmatchcase(tool, rule.tools) for tool in tools)]

    def find_operator(
        self, name: str, login_groups: Iterable[str] = (), *, groups_problem: str = ""
    ) -> Operator:
        """Return the operator with a verified name. Raise `ProofRejected` if the policy does not admit the person.

        `groups_problem` says why the login has no groups. It is added to each rejection that they might have avoided.
        """
        name = _normalize_name(name)
        groups = frozenset(login_groups)
        for listed, person in self.people.items():
            if _normalize_name(listed) == name:
                return Operator(name, person.groups | groups, groups_problem)
        if groups.isdisjoint(self._list_rule_groups()):
            raise ProofRejected(
                _join_reasons(f"{name} is not an operator; add them to the operator policy", groups_problem)
            )
        return Operator(name, groups)

    def require_permission(self, operator: Operator, tools: Iterable[str]) -> None:
        """Raise `ProofRejected` unless the operator may decide about all the tools. No tools means the rule for `*`."""
        for tool in sorted(set(tools)) or ["*"]:
            rule = self._find_rule(tool)
            if rule is None:
                raise ProofRejected(f"no rule of the operator policy covers {tool}; add one")
            if rule.groups is not None and rule.groups.isdisjoint(operator.groups):
                groups = " or ".join(sorted(rule.groups))
                reason = f"{operator.name} may not decide about {tool}; that needs the group {groups}"
                raise ProofRejected(_join_reasons(reason, operator.groups_problem))

    def allows_pre_approval(self, tool: str) -> bool:
        """Return whether a workflow's input may approve the tool in advance."""
        rule = self._find_rule(tool)
        return rule is None or rule.pre_approval

    def _find_rule(self, tool: str) -> Rule | None:
        return next((rule for rule in self.rules if fnmatchcase(tool, rule.tools)), None)

    def _list_rule_groups(self) -> set[str]:
        return {group for rule in self.rules for group in rule.groups or ()}


def _join_reasons(reason: str, groups_problem: str) -> str:
    return f"{reason}. {groups_problem}" if groups_problem else reason


def _normalize_name(name: str) -> str:
    """Return the name without surrounding whitespace, and with its ASCII letters in lower case.

    Unicode case folding would merge different addresses, such as one with K and one with the Kelvin sign.
    """
    return name.strip().encode().lower().decode()


def is_policy_declined() -> bool:
    """Return whether the environment states that no policy is wanted."""
    return os.environ.get(_POLICY_VARIABLE, "").strip().lower() == "none"
