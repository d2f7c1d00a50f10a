"""Steps in OpenLDAP, declared as the manual recommends, are never wrong. ldap3 resends nothing."""

from collections.abc import Iterator
from functools import partial
from typing import Any

import ldap3
import pytest
from pydantic import BaseModel
from temporalio import activity

from rescind import idempotency_key, remember_blocking, remembered, undoable
from rescind.evidence import Conflict
from tests.support.exemptions import count_exemptions
from tests.system.field.proxy import FaultyProxy
from tests.system.field.servers import PASSWORD, run_slapd
from tests.system.field.trial import (
    EXISTING,
    REFUSED,
    Operation,
    Run,
    assert_faults_were_injected,
    assert_none,
    build_cases,
    run_trial,
    select,
)

pytestmark = pytest.mark.timeout(3600)

APPLICATION = "cn=application,dc=test"


class DirectoryRefused(Exception):
    """The server answered with an error."""


class Title(BaseModel):
    """A before-image."""

    value: str


def person(user: str) -> str:
    return f"uid={user},dc=test"


def group(user: str) -> str:
    return f"cn={user},dc=test"


def send(port: int, login: str, operation: str, *args: Any, harmless: str = "", **options: Any) -> list[Any]:
    """Send one request and return the entries found. The timeout is the one that the manual requires."""
    server = ldap3.Server("127.0.0.1", port, get_info=ldap3.NONE)
    connection = ldap3.Connection(server, login, PASSWORD, receive_timeout=5)
    try:
        if connection.bind():
            getattr(connection, operation)(*args, **options)
        if connection.result["description"] not in ("success", harmless):
            raise DirectoryRefused(connection.result["description"])
        return connection.entries
    finally:
        connection.strategy.close()


class Directory:
    """The application's activities, which add an entry, add a group member and replace an attribute."""

    def __init__(self, port: int) -> None:
        self.send = partial(send, port, APPLICATION)

    @activity.defn
    def add_person(self, user: str) -> str:
        self.send("add", person(user), "inetOrgPerson", {"cn": user, "sn": user, "title": idempotency_key()})
        return person(user)

    def find_person(self, user: str) -> str | None:
        found = self.send("search", person(user), f"(title={idempotency_key()})", harmless="noSuchObject")
        return person(user) if found else None

    @activity.defn
    def delete_person(self, user: str) -> None:
        self.send("delete", person(user), harmless="noSuchObject")

    @activity.defn
    def add_member(self, user: str) -> None:
        change = {"member": [(ldap3.MODIFY_ADD, [person(user)])]}
        self.send("modify", group(user), change, harmless="attributeOrValueExists")

    def find_member(self, user: str) -> bool | None:
        return bool(self.send("search", group(user), f"(member={person(user)})")) or None

    @activity.defn
    def remove_member(self, user: str) -> None:
        change = {"member": [(ldap3.MODIFY_DELETE, [person(user)])]}
        self.send("modify", group(user), change, harmless="noSuchAttribute")

    def read_title(self, user: str) -> str:
        return self.send("search", person(user), "(cn=*)", attributes=["title"])[0].title.value

    @activity.defn
    def set_title(self, user: str, title: str) -> str:
        before = remember_blocking(Title(value=self.read_title(user)))
        self.send("modify", person(user), {"title": [(ldap3.MODIFY_REPLACE, [title])]})
        return before.value

    def find_title(self, user: str, title: str) -> str | None:
        before = remembered(Title)
        return before.value if before and before.value != title == self.read_title(user) else None

    @activity.defn
    def restore_title(self, user: str, title: str, old: str) -> None:
        if self.read_title(user) not in (title, old):
            raise Conflict("the title has changed")
        self.send("modify", person(user), {"title": [(ldap3.MODIFY_REPLACE, [old])]})


undoable(
    Directory.add_person,
    undo=Directory.delete_person,
    lookup=Directory.find_person,
    lookup_by_key=True,
    idempotent=False,
    rejected=[DirectoryRefused],
)
undoable(
    Directory.add_member,
    undo=Directory.remove_member,
    lookup=Directory.find_member,
    idempotent=True,
    effect_id=lambda args, _: args.user,
    rejected=[DirectoryRefused],
)
undoable(
    Directory.set_title,
    undo=Directory.restore_title,
    lookup=Directory.find_title,
    idempotent=True,
    acts_on=("titles/{user}",),
    lock=True,
    effect_id=lambda args, result: None,
    rejected=[DirectoryRefused],
)


@pytest.fixture(scope="module")
def port() -> Iterator[int]:
    with run_slapd() as port:
        yield port


@pytest.fixture(scope="module")
async def runs(port: int, stack_environment: dict[str, str]) -> list[Run]:
    admin = partial(send, port, "cn=admin,dc=test")

    def add_person(user: str) -> None:
        title = "pro" if user.endswith(EXISTING) else "free"
        admin("add", person(user), "inetOrgPerson", {"cn": user, "sn": user, "title": title})

    def prepare_person(user: str) -> None:
        if user.endswith(EXISTING):
            add_person(user)

    def add_group(user: str) -> None:
        members = [APPLICATION, person(user)] if user.endswith(EXISTING) else [APPLICATION]
        admin("add", group(user), "groupOfNames", {"member": members})

    def count_persons(user: str) -> int:
        return len(admin("search", person(user), "(cn=*)", harmless="noSuchObject"))

    def count_members(user: str) -> int:
        return len(admin("search", group(user), f"(member={person(user)})"))

    admin("add", "dc=test", ["dcObject", "organization"], {"o": "test"})
    admin("add", APPLICATION, "person", {"sn": "application", "userPassword": PASSWORD})
    async with FaultyProxy("ldap", port) as proxy:
        operations = [
            Operation("add_person", (), proxy, prepare_person, count_persons, 1),
            Operation("add_member", (), proxy, add_group, count_members, 1),
            Operation("set_title", ("pro",), proxy, add_person, Directory(port).read_title, "pro"),
        ]
        cases = build_cases(operations, earlier=(operations[0],))
        cases += build_cases(operations, user=REFUSED, endings=["commit"])
        cases += build_cases(operations, user=EXISTING, endings=["later failure"])
        directory = Directory(proxy.port)
        activities = [directory.add_person, directory.add_member, directory.set_title]
        activities += [directory.delete_person, directory.remove_member, directory.restore_title]
        return await run_trial(cases, activities, stack_environment)


def test_call_with_a_lookup_by_key_is_verified_or_alerts_of_an_unanswered_undo(runs: list[Run]) -> None:
    assert_none(
        run
        for run in select(runs, "add_person")
        if run.verdict != "right" and not run.has_reported_unanswered_undo
    )


@count_exemptions("field runs")
def test_idempotent_call_is_verified_or_alerts_of_a_late_request_or_unanswered_undo(runs: list[Run]) -> None:
    """No lookup can verify the undo of a setter that wrote the value which was already there."""
    assert_none(
        run
        for run in select(runs, "add_member", "set_title")
        if run.verdict
        != ("unverified" if (run.case.operation.name, run.case.user) == ("set_title", EXISTING) else "right")
        and not (run.has_reported_late_request or run.has_reported_unanswered_undo)
    )


def test_saga_commits_unless_the_server_refuses_it(runs: list[Run]) -> None:
    commits = [run for run in runs if run.case.ending == "commit"]
    assert_none(run for run in commits if run.has_committed == (run.case.user == REFUSED))


def test_every_fault_was_injected(runs: list[Run]) -> None:
    assert_faults_were_injected(runs)
