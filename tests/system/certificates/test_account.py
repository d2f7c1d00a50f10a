"""Tools are certified on an account that the environment names; here it names the stand-ins."""

import socketserver
import subprocess
import sys
from email.message import EmailMessage
from email.policy import SMTP
from pathlib import Path
from threading import Thread
from typing import Any

import httpx
import pytest
from typer.testing import CliRunner

from embedded.world._aws import ec2_client
from rescind.testing import Certificate, Law, read_certificates
from tests.system.certificates.account import app
from tests.system.certificates.generate import FOLDER

ADDRESS = "certified-by-imap@example.com"
KEPT = {each.file_name: each for each in read_certificates(FOLDER)}


def certify(environment: dict[str, str], *words: str) -> subprocess.CompletedProcess[str]:
    """Run the command as a person does."""
    command = [sys.executable, "-m", "tests.system.certificates.account", *words]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def but_for_its_place(certificate: Certificate) -> Certificate:
    """What was seen, wherever that was. An account has no second instance, and cannot interrupt a call."""
    laws = tuple(
        each for each in certificate.laws if each.law not in (Law.OTHER_INSTANCE, Law.READ_ONLY_LOOKUP)
    )
    return certificate.model_copy(update={"made_on": "", "compared": "", "laws": laws})


class Imap(socketserver.StreamRequestHandler):
    """As much of IMAP as shows the stand-in's mails."""

    mails = ""

    def handle(self) -> None:
        self.say("* OK ready")
        for line in self.rfile:
            tag, command, *_ = line.decode().split()
            if command == "CAPABILITY":
                self.say("* CAPABILITY IMAP4rev1")
            if command == "FETCH":
                found = [each for each in httpx.get(self.mails).json() if ADDRESS in each["recipients"]]
                for number, each in enumerate(found, 1):
                    self.show(number, each)
            if command == "LOGOUT":
                self.say("* BYE")
            self.say(f"{tag} OK done")

    def show(self, number: int, stored: dict[str, Any]) -> None:
        """One mail with its length before it."""
        mail = EmailMessage(policy=SMTP)
        mail["Message-ID"], mail["Subject"] = stored["message_id"], stored["subject"]
        mail.set_content(stored["text"])
        content = mail.as_bytes()
        self.say(f"* {number} FETCH (RFC822 {{{len(content)}}}")
        self.wfile.write(content)
        self.say(")")

    def say(self, line: str) -> None:
        """Send a line."""
        self.wfile.write(f"{line}\r\n".encode())


@pytest.mark.trial
def test_certifying_mail_server_via_imap_matches_stored_report(
    stack_environment: dict[str, str], tmp_path: Path
) -> None:
    """Its mails are looked for in the mailbox that they arrive in."""
    shown = type(
        "Shown", (Imap,), {"mails": stack_environment["RESCIND_SANDBOX_ADMIN_URL"].replace("admin", "mails")}
    )
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), shown) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        mailbox = {
            "CERTIFY_IMAP": f"127.0.0.1:{server.server_address[1]}",
            "CERTIFY_ADDRESS": ADDRESS,
            "CERTIFY_IMAP_PASSWORD": "none",
            "CERTIFY_DELIVERED_WITHIN": "0",
        }
        done = certify(stack_environment | mailbox, "mail", "--folder", str(tmp_path), "--yes")
        server.shutdown()
    assert done.returncode == 0, done.stdout + done.stderr
    (made,) = read_certificates(tmp_path)
    assert but_for_its_place(made) == but_for_its_place(KEPT["email.send"])


@pytest.mark.one_case
@pytest.mark.parametrize("what", ["stripe", "git", "s3.create_bucket", "ecs", "ec2"])
def test_certifying_account_matches_report_and_keeps_other_resources(
    what: str, stack_environment: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It says the same as the kept certificate, and on what it was made; what the account has otherwise stays."""
    for name, value in stack_environment.items():
        if name.startswith("AWS_"):
            monkeypatch.setenv(name, value)
    ec2 = ec2_client(stack_environment["RESCIND_EC2_ENDPOINT"])
    disk = ec2.create_volume(Size=1, AvailabilityZone="us-east-1a")["VolumeId"]
    done = certify(stack_environment, what, "--folder", str(tmp_path), "--yes")
    assert done.returncode == 0, done.stdout + done.stderr
    assert ec2.describe_volumes(VolumeIds=[disk])["Volumes"]
    ec2.delete_volume(VolumeId=disk)
    for each in read_certificates(tmp_path):
        assert but_for_its_place(each) == but_for_its_place(KEPT[each.file_name])
        assert each.made_on in done.stdout


@pytest.mark.parametrize(
    ("key", "words", "code", "said"),
    [
        ("sk_test_1", "stripe", 1, "Stripe's test mode: creates a dozen customers"),
        ("sk_live_1", "stripe", 2, "real customers would be billed"),
        ("sk_test_1", "strip", 2, "Known: aws, billing.create_invoice"),
    ],
    ids=["a person says no", "a live key", "no such thing"],
)
def test_nothing_is_created(
    key: str, words: str, code: int, said: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """What it would create and cost is shown first, and whoever does not say yes gets nothing."""
    monkeypatch.delenv("RESCIND_STRIPE_API_BASE", raising=False)
    monkeypatch.setenv("RESCIND_STRIPE_API_KEY", key)
    # Otherwise the command leaves its default in this process.
    monkeypatch.setenv("RESCIND_AWS_SHOWN_WITHIN", "1")
    monkeypatch.setenv("COLUMNS", "300")
    ran = CliRunner().invoke(app, [words, "--folder", str(tmp_path / "none")], input="n\n")
    assert (ran.exit_code, said in ran.output) == (code, True), ran.output
    assert not (tmp_path / "none").exists()
