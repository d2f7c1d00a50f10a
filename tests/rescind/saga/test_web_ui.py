"""The Temporal Web UI as the dashboard of a saga, in a real browser."""

import json
import shutil
import subprocess
import time
import uuid
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import quote

import httpx
import pytest
from playwright.sync_api import BrowserContext, FrameLocator, Locator, Page, expect, sync_playwright

from embedded import Description
from rescind_dev.temporal import find_program
from tests.support.application import Application
from tests.support.commands import long_deadlines
from tests.support.forked import read_until

__all__ = ["long_deadlines"]

CHROMIUM = shutil.which("chromium")
OPTIONS = (
    *("--no-sandbox", "--disable-gpu", "--disable-background-networking"),
    *("--disable-component-update", "--disable-sync", "--no-first-run"),
)
pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium program on the PATH"),
]
PATIENCE_MS = 180_000  # beside other tests on two cores, the Web UI can take a minute to load
expect.set_options(timeout=PATIENCE_MS)


@pytest.fixture(scope="module")
def browser() -> Iterator[BrowserContext]:
    """A browser that reaches loopback only, and reads the Web UI's many scripts once."""
    with sync_playwright() as playwright:
        launched = playwright.chromium.launch(executable_path=CHROMIUM, args=list(OPTIONS))
        yield launched.new_context(viewport={"width": 1500, "height": 1700}, reduced_motion="reduce")
        launched.close()


@pytest.fixture
def page(browser: BrowserContext, tmp_path: Path) -> Iterator[Page]:
    """A page; its last picture is kept with the test's files."""
    opened = browser.new_page()
    opened.set_default_timeout(PATIENCE_MS)
    yield opened
    opened.screenshot(path=tmp_path / "page.png")
    opened.close()


def test_undone_saga_page_shows_each_step_and_its_undo(
    application: Application, stack: Description, page: Page
) -> None:
    """Its page shows each step and its undo in words, and its details the table of steps."""
    name = f"ui-{uuid.uuid4().hex[:8]}"
    ran = application.provision("--name", name, "--webhook", "revoked")
    assert ran.code == 1, ran
    page.goto(f"{stack.web_ui}/namespaces/default/workflows/provision-{name}")
    expect(page.get_by_text("FAILED").first).to_be_visible()
    for words in (
        f"create_bucket • s3.create_bucket bucket=env-{name}",
        f"undo: s3.create_bucket bucket=env-{name}",
    ):
        expect(page.get_by_text(words).first).to_be_attached()
    summary, _, current = metadata(page)
    expect(
        summary.get_by_text(f"Provision env/{name}: branch, bucket, schema, deployment and notification")
    ).to_be_visible()
    expect(current.get_by_role("row").filter(has_text="create_bucket#1")).to_contain_text("undone")


def test_running_saga_details_show_current_and_completed_steps(
    application: Application, stack: Description, page: Page, tmp_path: Path
) -> None:
    """While a step runs, the table has it beside the completed one."""
    workflow_id, release = f"held-{uuid.uuid4().hex[:8]}", tmp_path / "release"
    with application.started("-m", "tests.support.held_saga", workflow_id, str(release)) as program:
        read_until(program, "the second step is running")
        show(page, f"{stack.web_ui}/namespaces/default/workflows/{workflow_id}")
        current, *_ = metadata(page)  # the workflow has no summary or static details
        expect(row(current, "reserve_seat#1")).to_contain_text("applied")
        expect(row(current, "wait_for_file#1")).to_contain_text("intended")
        release.touch()
        output, _ = program.communicate(timeout=120)
        assert program.returncode == 0, output


def test_saga_details_show_step_awaiting_retry_and_undo_after_cancellation(
    application: Application, stack: Description, page: Page
) -> None:
    """While a step waits for its next attempt, the table has it beside the completed one; cancelled, the end."""
    name = f"ui-{uuid.uuid4().hex[:8]}"
    words = ("--flight", "LH123", "--day", "2027-01-10", "--traveller", name, "--hotel", "Grand")
    to = ("--email", f"{name}@example.com", "--task-queue", application.task_queue)
    with (
        throttled(application, name),
        application.started("starter.py", "trip", "--trip", name, *words, *to) as starter,
    ):
        wait_until_throttled(application)
        show(page, f"{stack.web_ui}/namespaces/default/workflows/trip-{name}")
        _, _, current = metadata(page)
        expect(row(current, "book_seats#1")).to_contain_text("applied")
        expect(row(current, "book_stay#1")).to_contain_text("intended")
        cancel(application, f"trip-{name}")
        starter.communicate(timeout=120)
        assert starter.returncode == 1  # the airline keeps a fee
        page.reload()
        _, _, current = metadata(page)
        expect(row(current, "book_seats#1")).to_contain_text("undone: residue")
        expect(row(current, "book_stay#1")).to_contain_text("absent")


def test_approving_by_the_form(application: Application, stack: Description, page: Page) -> None:
    """The details show what is asked; the form shows why a word is not taken, and with a right one the saga goes on."""
    name = f"ui-{uuid.uuid4().hex[:8]}"
    words = ("provision", "--name", name, "--on", "ecs", "--task-queue", application.task_queue)
    with application.started("starter.py", *words) as starter:
        read_until(starter, "waits for approval until")
        show(page, f"{stack.web_ui}/namespaces/default/workflows/provision-{name}")
        _, _, current = metadata(page)
        expect(row(current, "chat.notify (risk high,")).to_be_attached()
        expect(row(current, f"The environment {name} is ready.").last).to_contain_text("text")
        word = json.loads(current.locator("code", has_text="your name").inner_text())
        choose(page, "approve")
        send(page, word | {"step": 7})
        expect(page.get_by_text("step: Input should be a valid string. Nothing was changed")).to_be_visible()
        send(page, word | {"who": "anna"})
        expect(page.get_by_role("button", name="Submit")).to_have_count(0)
        said, _ = starter.communicate(timeout=60)
        assert "done: all steps are applied" in said
        page.reload()
        _, _, current = metadata(page)
        expect(row(current, "notify#1")).to_contain_text("applied")


def test_all_that_is_approved_is_shown(
    application: Application, stack: Description, page: Page, tmp_path: Path
) -> None:
    """Whatever stands in a text, whoever approves it sees all of it, and nothing of it is markup."""
    text = "Restart web \\| and drop <b>the database</b> of *all* [customers](http://127.0.0.1/x)"
    workflow_id = f"plan-{uuid.uuid4().hex[:8]} <i>now</i>"
    plan = {"steps": [{"id": "say", "tool": "chat.notify", "arguments": {"webhook": "ops", "text": text}}]}
    file = tmp_path / "plan.json"
    file.write_text(json.dumps(plan))
    words = ("plan", str(file), "--workflow-id", workflow_id, "--task-queue", application.task_queue)
    with application.started("starter.py", *words) as starter:
        read_until(starter, "waits for approval until")
        show(page, f"{stack.web_ui}/namespaces/default/workflows/{quote(workflow_id, safe='')}")
        _, _, current = metadata(page)
        expect(current.get_by_role("cell", name=text, exact=True)).to_be_attached()
        expect(current.locator("b, i, em, [href$=x]:text-is('customers')")).to_have_count(0)
        cancel(application, workflow_id)
        starter.communicate(timeout=120)


def choose(page: Page, update: str) -> None:
    """Open the form for an Update of this name."""
    page.get_by_role("button", name="More Actions").click()
    page.get_by_role("menuitem", name="Send an Update").click()
    page.get_by_role("button", name="Select an Update").click()
    page.get_by_role("option", name=update).click()


def send(page: Page, word: dict[str, object]) -> None:
    """Send what the form has chosen with this argument."""
    data = page.locator("dialog[open] .cm-content").first  # UI 2.49 does not label the editor
    data.fill(json.dumps(word))
    data.blur()  # the form tidies the JSON when its field is left, and moves Submit from under the mouse
    page.get_by_role("button", name="Submit").click()


def show(page: Page, address: str) -> None:
    """Open a workflow's page; the Web UI looks it up in the server's list, which may be some seconds behind."""
    missing, limit = page.get_by_text("Error: 404"), time.monotonic() + 60
    while True:
        page.goto(address)
        page.get_by_text("User Metadata").or_(missing).first.wait_for()
        if not missing.count():
            return
        assert time.monotonic() < limit, "the Web UI does not find the workflow"
        time.sleep(0.5)


def metadata(page: Page) -> list[FrameLocator]:
    """The frames of a workflow's summary, its details and its current details."""
    page.get_by_text("User Metadata").first.click()
    return [page.frame_locator("iframe").nth(number) for number in range(3)]


def row(table: FrameLocator, step: str) -> Locator:
    """A step's row of the table."""
    return table.get_by_role("row").filter(has_text=step)


def cancel(application: Application, workflow_id: str) -> None:
    """Ask Temporal to cancel a workflow, by its own program."""
    command = [str(find_program({}).path), "workflow", "cancel", "--workflow-id", workflow_id]
    where = ["--address", application.environment["TEMPORAL_ADDRESS"]]
    nowhere = {"PATH": "/nowhere", "HOME": "/nowhere"}
    subprocess.run([*command, *where], env=nowhere, check=True, capture_output=True)


@contextmanager
def throttled(application: Application, guest: str) -> Generator[None]:
    """Inside the block no room is booked for this guest."""
    admin = application.environment["RESCIND_SANDBOX_ADMIN_URL"]
    plan = {
        "operation": "hotels.book",
        "fault": "throttled",
        "contains": guest,
        "calls": None,
        "seconds": 600,
    }
    httpx.post(f"{admin}/faults", json=plan, trust_env=False).raise_for_status()
    try:
        yield
    finally:
        httpx.delete(f"{admin}/faults", trust_env=False)


def wait_until_throttled(application: Application) -> None:
    """Returns once the supplier has met the fault."""
    admin = application.environment["RESCIND_SANDBOX_ADMIN_URL"]
    limit = time.monotonic() + 60
    while not has_throttled(f"{admin}/calls"):
        assert time.monotonic() < limit, "the hotel was not asked"
        time.sleep(0.5)


def has_throttled(calls: str) -> bool:
    found = httpx.get(calls, params={"operation": "hotels.book"}, trust_env=False).json()
    return any(call["fault"] == "throttled" for call in found)
