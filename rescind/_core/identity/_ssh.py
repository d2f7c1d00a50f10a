"""Signs and verifies statements with OpenSSH's `ssh-keygen`, which supports the agent and hardware keys."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from rescind._core._timings import TIMINGS
from rescind._core.identity._errors import PolicyError, ProofRejected, SigningError
from rescind._core.identity._policy import Operator, OperatorPolicy
from rescind._core.identity._statement import Statement
from rescind._core.protocol._operator_input import Proof

SSH_SIGNATURE_PREFIX = "-----BEGIN SSH SIGNATURE-----"
_KEY_VARIABLE = "RESCIND_SSH_KEY"

_NAMESPACE = "rescind"
"""Separates these signatures from those that the same key makes for git or files. Stored signatures depend on it."""

_DEFAULT_KEYS = ("id_ed25519_sk", "id_ed25519", "id_ecdsa_sk", "id_ecdsa", "id_rsa")
_INSTALL_HINT = "Install OpenSSH 8.2 or later (Debian: openssh-client)"


def sign_statement(statement: Statement, key: str | os.PathLike[str] | None = None) -> Proof:
    """Sign a statement with an SSH key. The call blocks while `ssh-keygen` asks for a passphrase or a touch.

    To approve from a program, take a pending request from `Ledger.gates()`, and pass its `saga`, `shown["step"]` and
    `digest` to `Statement.for_approval`. Sign that statement, and add `proof.model_dump()` to the Update's input as
    `proof`. Each rejected proof adds events to the workflow's history and counts toward Temporal's limit on Updates.

    The journal entry has `who`, `identity` (`ssh`, `login`, `workflow` or `unverified`), the `proof` and a hash of the
    `policy`. To audit it, save the `statement` and `signature` from `rescind events SAGA --json` as files, and run
    `ssh-keygen -Y verify -n rescind -f allowed_signers -I NAME -s signature < statement`.

    Args:
        statement: The decision.
        key: A private key file, or the public key file of a key in the SSH agent. Defaults to `RESCIND_SSH_KEY`, then
            to the standard key files in `~/.ssh`.

    Raises:
        SigningError: There is no key, or `ssh-keygen` failed.
    """
    chosen = key or os.environ.get(_KEY_VARIABLE, "").strip() or _find_default_key()
    key_file = Path(chosen).expanduser().absolute()
    with tempfile.TemporaryDirectory() as folder:
        message = Path(folder, "statement")  # on standard input, it would prevent the passphrase prompt
        message.write_bytes(statement.text.encode())
        command = ["ssh-keygen", "-Y", "sign", "-n", _NAMESPACE, "-f", str(key_file), str(message)]
        try:
            result = subprocess.run(command, stderr=subprocess.PIPE, check=False)  # noqa: S603  (no shell)
        except OSError as error:
            raise SigningError(f"cannot run ssh-keygen: {error.strerror}. {_INSTALL_HINT}") from None
        if result.returncode:
            reason = result.stderr.decode(errors="replace").strip().rpartition("\n")[2]
            raise SigningError(f"cannot sign with {key_file}: {reason}")
        return Proof(statement=statement.text, signature=message.with_suffix(".sig").read_text())


def _find_default_key() -> Path:
    for name in _DEFAULT_KEYS:
        for path in (Path.home() / ".ssh" / name, Path.home() / ".ssh" / f"{name}.pub"):
            if path.is_file():
                return path
    raise SigningError(f"found no SSH key in ~/.ssh; pass --key or set {_KEY_VARIABLE}")


def require_ssh_keygen() -> None:
    """Raise `PolicyError` if signatures cannot be verified on this machine."""
    if shutil.which("ssh-keygen") is None:
        raise PolicyError(
            f"The operator policy lists SSH keys, but ssh-keygen is missing. No worker was started. {_INSTALL_HINT}."
        )


def verify_ssh_signature(policy: OperatorPolicy, proof: Proof) -> Operator:
    """Return the operator who signed the proof's statement, or raise `ProofRejected`. The call blocks."""
    names = list(policy.people)
    with tempfile.TemporaryDirectory() as folder:
        signature = Path(folder, "signature")
        signers = Path(folder, "allowed_signers")
        signature.write_bytes(proof.signature.encode(errors="replace"))
        # `ssh-keygen` treats a principal as a pattern, so each person is listed by their index in `names`.
        lines = (f"{index} {key}\n" for index, name in enumerate(names) for key in policy.people[name].keys)
        signers.write_text("".join(lines))
        files = ("-s", str(signature), "-f", str(signers))
        # `find-principals` only identifies the key. It is `verify` that checks the signature against the statement.
        principal = _run_ssh_keygen("find-principals", *files)
        if principal and _run_ssh_keygen(
            "verify", "-n", _NAMESPACE, "-I", principal, *files, text=proof.statement
        ):
            return policy.find_operator(names[int(principal)])
        # The proof is rejected. This check only chooses the message, by accepting a signature from any key.
        if _run_ssh_keygen("check-novalidate", "-n", _NAMESPACE, "-s", str(signature), text=proof.statement):
            raise ProofRejected(
                "the SSH key is not in the operator policy; sign with a key that is listed there"
            )
    raise ProofRejected("the SSH signature is not valid for this statement")


def _run_ssh_keygen(*arguments: str, text: str = "") -> str | None:
    """Return the first word of the output, or None if the check failed."""
    command = ["ssh-keygen", "-Y", *arguments]
    try:
        result = subprocess.run(  # noqa: S603  (no shell, and no argument comes from the proof)
            command, input=text.encode(), capture_output=True, timeout=TIMINGS.ssh_verify_seconds, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        reason = type(error).__name__
        raise ProofRejected(
            f"the worker could not run ssh-keygen ({reason}); submit the decision again"
        ) from None
    if result.returncode:
        return None
    words = result.stdout.decode(errors="replace").split()
    return words[0] if words else None
