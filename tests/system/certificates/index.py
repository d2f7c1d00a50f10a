"""The page that lists the certificates."""

from pathlib import Path

from rescind.protocol._formatting import escape_markdown
from rescind.testing import Certificate, CertifiedGrade, read_certificates

_BEGINNING = """# Certificates

Every tool of this application is tried against the [laws](../testing-your-tools.md) on the stand-ins, in the way in
which a worker runs it: with its real wrappers, a real ledger, and crashes between every two steps. These pages say what
was seen. `python -m tests.system.certificates` makes them anew, and a test compares them with what is seen now.

"""

_ACCOUNT = """
## On an account of your own

A stand-in does what is known of its provider. What yours does is shown by an account for tests:

```console
$ python -m tests.system.certificates.account stripe
Stripe's test mode: creates a dozen customers, which it deletes, and 20 invoices, which stay void: free.
Is this a test account, and is it to begin? [y/N]:
```

It takes tools or systems (`aws`, `s3`, `ecs`, `ec2`, `stripe`, `mail`, `git`), and runs in the environment of a worker,
whose settings name the account. It says first what it creates and what that may cost, and deletes it at the end. The
certificates are put into `certificates/` and say on what they were made. At AWS it reckons with writes that are shown
within 5 seconds (`RESCIND_AWS_SHOWN_WITHIN`), the tools themselves with minutes. A key for real customers of Stripe is
refused. Mails are looked for by IMAP: `CERTIFY_IMAP` is its `host:port`, `CERTIFY_ADDRESS` the mailbox,
`CERTIFY_IMAP_PASSWORD` its password, and `CERTIFY_IMAP_USER` the login where that is not the address.
"""


def index(folder: Path) -> str:
    """The page for the certificates of a folder."""
    grades = "".join(f"- **{grade.value}**: {grade.sentence}\n" for grade in CertifiedGrade)
    rows = "".join(_row(each) for each in read_certificates(folder))
    return f"{_BEGINNING}{grades}\n| tool | case | grade | left | made on |\n|---|---|---|---|---|\n{rows}{_ACCOUNT}"


def _row(each: Certificate) -> str:
    name = f"[{each.tool}]({each.file_name}.md)"
    return f"| {name} | {each.case} | {each.grade.value} | {escape_markdown(each.left or '')} | {each.made_on} |\n"
