"""Generates the index page of the conformance reports."""

from pathlib import Path

from rescind._core.protocol._formatting import escape_markdown
from rescind.testing import Certificate, CertifiedGrade, read_certificates

_INTRODUCTION = """# Conformance reports

Each example tool runs through the [conformance checks](../../testing.md) with the worker's activity wrappers, a
PostgreSQL ledger and injected crashes. Everything runs locally: most tools are tested against
[fake services](../../../tests/README.md), and none against a hosted provider.
`python -m tests.system.certificates` regenerates these reports, and a test compares them with a fresh run.

"""

_ACCOUNT = """
## Testing against your own account

A fake service implements only the known behaviour of its provider. To check the provider itself, use a test account:

```console
$ python -m tests.system.certificates.account stripe
Stripe's test mode: creates a dozen customers (deleted afterwards) and 20 invoices (left void). Cost: free.
Confirm that this is a test account. Continue? [y/N]:
```

The command takes tool names or systems (`aws`, `s3`, `ecs`, `ec2`, `stripe`, `mail`, `git`) and reads the account from
the same environment variables as a worker. It first lists what it will create and the estimated cost, and cleans up at
the end. The reports are written to `certificates/` and name the system tested.

- AWS: the checks assume that writes become visible within 5 seconds (`RESCIND_AWS_SHOWN_WITHIN`). By default the tools
  allow minutes.
- Stripe: live-mode keys are rejected.
- Email: delivery is checked over IMAP. Set `CERTIFY_IMAP` (`host:port`), `CERTIFY_ADDRESS`, `CERTIFY_IMAP_PASSWORD`
  and, if the login differs from the address, `CERTIFY_IMAP_USER`.
"""


def index(folder: Path) -> str:
    """Return the index page for the reports in a folder."""
    grades = "".join(f"- **{grade.value}**: {grade.sentence}\n" for grade in CertifiedGrade)
    rows = "".join(_row(each) for each in read_certificates(folder))
    header = "| tool | case | grade | left after the undo | tested against |\n|---|---|---|---|---|\n"
    return f"{_INTRODUCTION}{grades}\n{header}{rows}{_ACCOUNT}"


def _row(each: Certificate) -> str:
    name = f"[{each.tool}]({each.file_name}.md)"
    return f"| {name} | {each.case} | {each.grade.value} | {escape_markdown(each.left or '')} | {each.made_on} |\n"
