"""The bundled declarations against the real servers, compared on disk."""

import asyncio
import os
from dataclasses import dataclass, replace
from typing import Any

import pytest
from temporalio.client import WorkflowFailureError
from temporalio.worker import Worker

from rescind import Catalogue, Grade, RecordState
from rescind.mcp.declarations import DeclaredTools, find_bundled_declaration
from rescind.mcp.declarations._actions import ActionRunner
from rescind.plans import ExecutePlan, ExecutePlanInput, check
from rescind.testing import CertifiedGrade, check_tool
from tests.rescind.mcp.declarations.support import get_failure, open_steps
from tests.rescind.mcp.declarations.workflows import Publish
from tests.rescind.mcp.declarations.worlds import WRITES, entity, relation

pytestmark = pytest.mark.release


@dataclass(frozen=True)
class Case:
    """A call, its expected outcome, and what the user does before and after it."""

    outcome: str
    tool: str
    arguments: dict[str, Any]
    first: Any = bool
    then: Any = bool


def write(outcome, path, content="new", **hooks):
    return Case(outcome, "write_file", {"path": path, "content": content}, **hooks)


def overwrite(outcome, content):
    return write(outcome, "a.txt", first=lambda files: files.put("a.txt", content))


def edit(outcome, old, first=bool, **options):
    return Case(
        outcome,
        "edit_file",
        {"path": "a.txt", "edits": [{"oldText": old, "newText": "$&"}], **options},
        first,
    )


def move(outcome, source, destination, **hooks):
    return Case(outcome, "move_file", {"source": source, "destination": destination}, **hooks)


def mkdir(outcome, path, **hooks):
    return Case(outcome, "create_directory", {"path": path}, **hooks)


def git(outcome, tool, first=bool, then=bool, **arguments):
    return Case(outcome, f"git_{tool}", arguments, first, then)


def link(files):
    (files.root / "link").symlink_to("a.txt")


def start_empty(repository):
    repository.init()
    repository.put("new")


def start_merge(repository):
    repository.git("commit", "-m", "staged")
    repository.git("switch", "other")
    repository.commit("second", "conflicting")
    repository.git("merge", "main", check=False)


def ignore_tracked_file(repository):
    repository.git("switch", "other")
    repository.put(".gitignore", "second")
    repository.put("second", "a secret")


def ignore(repository, name, *, tracked):
    """Ignore a file, and commit another one on the branch `other`."""
    repository.git("switch", "other")
    repository.commit(tracked)
    repository.git("switch", "main")
    repository.put(".git/info/exclude", "*")
    repository.put(name, "a secret")


def differ_in_first(repository):
    repository.git("switch", "other")
    repository.commit("first", "the target's version")
    repository.git("switch", "main")


def start_rebase(repository):
    repository.git("commit", "-m", "staged")
    repository.git("switch", "topic")
    repository.git("rebase", "--exec", "false", "other", check=False)


def start_clean_merge(repository):
    side = repository.git("commit-tree", "-m", "side", "-p", "other", "other^{tree}").strip()
    repository.git("merge", "--no-commit", side)


def add_hook(repository):
    repository.put(".git/hooks/commit-msg", '#!/bin/sh\necho Reviewed > "$1"')
    (repository.root / ".git/hooks/commit-msg").chmod(0o755)


CASES = {
    "new file": write("restored", "docs/b.txt"),
    "new empty file": write("restored", "b.txt", ""),
    "new file with an awkward name": write("restored", "-rf $(x) 'é\n"),
    "new file edited": write("conflict", "b.txt", then=lambda files: files.put("b.txt")),
    "file deleted": write("conflict", "a.txt", then=lambda files: (files.root / "a.txt").unlink()),
    "invalid byte written": write(
        "conflict", "a.txt", "\ufffd", then=lambda files: files.put("a.txt", b"\xe9")
    ),
    "over nothing": overwrite("restored", ""),
    "over BOM and CRLF": overwrite("restored", b"\xef\xbb\xbfone\r\n"),
    "over NUL": overwrite("restored", "one\0"),
    "over JSON": overwrite("restored", '{ "a":  1.0 }'),
    "over an expression": overwrite("restored", "$key"),
    "over a real U+FFFD": overwrite("restored", "\ufffd"),
    "over 3 MB": overwrite("restored", "x" * 3_000_000),
    "over Latin-1": overwrite("rejected", b"caf\xe9"),
    "over the same text": overwrite("no-op", "new"),
    "through a link": write("restored", "link", first=link),
    "missing parent": write("rejected", "no/b.txt"),
    "outside the root": write("rejected", "../outside"),
    "over a directory": write("rejected", "docs"),
    "edit of CRLF": edit("restored", "one", lambda files: files.put("a.txt", "one\r\ntwo\r\n")),
    "edit that ignores indentation": edit("restored", "  one"),
    "edit as a dry run": edit("no-op", "one", dryRun=True),
    "edit without a match": edit("rejected", "three"),
    "move of binary data": move(
        "restored", "a.txt", "docs/b", first=lambda files: files.put("a.txt", b"\xff")
    ),
    "move of a directory": move("restored", "docs", "manual"),
    "move of a link": move("restored", "link", "b", first=link),
    "move by another normalization": move(
        "restored", "caf\u00e9", "b", first=lambda files: files.put("cafe\u0301")
    ),
    "move onto a file": move("rejected", "a.txt", "docs/guide.txt"),
    "source directory deleted": move(
        "conflict", "docs/guide.txt", "b", then=lambda files: (files.root / "docs").rmdir()
    ),
    "moved file edited": move("conflict", "a.txt", "b", then=lambda files: files.put("b")),
    "moved directory edited": move(
        "conflict", "docs", "manual", then=lambda files: files.put("manual/guide.txt")
    ),
    "directory below an existing one": mkdir("restored", "docs/name/file/"),
    "existing directory": mkdir("no-op", "docs"),
    "directory over a file": mkdir("rejected", "a.txt"),
    "empty directory added": mkdir("conflict", "x", then=lambda files: (files.root / "x/mine").mkdir()),
    "existing entity": Case("no-op", "create_entities", {"entities": [entity("Ada")]}),
    "entity given twice": Case(
        "restored", "create_entities", {"entities": [entity("Cy"), entity("Cy", "z")]}
    ),
    "name with only relations": Case("restored", "delete_entities", {"entityNames": ["Later", "Unknown"]}),
    "unknown entity deleted": Case("no-op", "delete_entities", {"entityNames": ["Unknown"]}),
    "relation with extra fields": Case(
        "restored", "create_relations", {"relations": [relation("P", "Q") | {"a": 1}]}
    ),
    "duplicate relations deleted": Case(
        "restored",
        "delete_relations",
        {"relations": [relation("Ada", "Bob")]},
        lambda graph: graph.put(relation("Ada", "Bob")),
    ),
    "observation of nobody": Case(
        "rejected", "add_observations", {"observations": [{"entityName": "Unknown", "contents": ["x"]}]}
    ),
    "observation given twice": Case(
        "restored", "add_observations", {"observations": [{"entityName": "Bob", "contents": ["z", "z"]}] * 2}
    ),
    "observation of a duplicate entity": Case(
        "rejected",
        "delete_observations",
        {"deletions": [{"entityName": "Ada", "observations": ["x"]}]},
        lambda graph: graph.put(entity("Ada", "w")),
    ),
    "add over a staged version": git(
        "restored", "add", lambda repo: repo.put("staged", "later"), files=["."]
    ),
    "add of a deletion": git("restored", "add", lambda repo: (repo.root / "first").unlink(), files=["first"]),
    "add of an option": git("restored", "add", lambda repo: repo.put("--all"), files=["--all"]),
    "add before the first commit": git("restored", "add", start_empty, files=["new"]),
    "add of nothing new": git("unverified", "add", files=["staged"]),
    "add beside intent to add": git(
        "rejected", "add", lambda repo: repo.git("add", "-N", "new"), files=["new"]
    ),
    "add during a conflict": git("rejected", "add", start_merge, files=["second"]),
    "add in another repository": git("rejected", "add", files=["new"], repo_path="/"),
    "reset of flags": git(
        "rejected", "reset", lambda repo: repo.git("update-index", "--skip-worktree", "first")
    ),
    "first commit": git(
        "restored", "commit", lambda repo: (repo.init(), repo.stage("a")), message="-m\n\n$(x)\n"
    ),
    "commit when detached": git(
        "restored", "commit", lambda repo: repo.git("switch", "--detach"), message="m"
    ),
    "commit with a hook": git("restored", "commit", add_hook, message="m"),
    "commit of nothing": git("rejected", "commit", lambda repo: repo.git("reset"), message="m"),
    "commit pushed": git(
        "conflict",
        "commit",
        then=lambda repo: repo.git("update-ref", "refs/remotes/origin/main", "HEAD"),
        message="m",
    ),
    "branch from a base": git("restored", "create_branch", branch_name="a/b;c", base_branch="other"),
    "branch by its full name": git("restored", "create_branch", branch_name="refs/heads/topic"),
    "existing branch": git("rejected", "create_branch", branch_name="other"),
    "branch named like an option": git("rejected", "create_branch", branch_name="--force"),
    "branch moved": git(
        "conflict",
        "create_branch",
        then=lambda repo: repo.git("branch", "-f", "topic", "other"),
        branch_name="topic",
    ),
    "checkout when detached": git(
        "restored", "checkout", lambda repo: repo.git("switch", "-d"), branch_name="other"
    ),
    "checkout of a commit": git("restored", "checkout", branch_name="HEAD~1"),
    "checkout of the current branch": git("no-op", "checkout", branch_name="main"),
    "checkout from a branch named like an option": git(
        "rejected",
        "checkout",
        lambda repo: (
            repo.git("update-ref", "refs/heads/-x", "HEAD"),
            repo.git("symbolic-ref", "HEAD", "refs/heads/-x"),
        ),
        branch_name="other",
    ),
    "checkout of an option": git("rejected", "checkout", branch_name="--orphan=x"),
    "checkout over an ignored file": git("rejected", "checkout", ignore_tracked_file, branch_name="main"),
    "checkout of a directory over an ignored file": git(
        "rejected", "checkout", lambda repo: ignore(repo, "config", tracked="config/app"), branch_name="other"
    ),
    "checkout of a file over an ignored directory": git(
        "rejected", "checkout", lambda repo: ignore(repo, "config/app", tracked="config"), branch_name="other"
    ),
    "checkout over an ignored Latin-1 name": git(
        "rejected",
        "checkout",
        lambda repo: ignore(repo, "caf\udce9", tracked="caf\udce9"),
        branch_name="other",
    ),
    "checkout beside an ignored file": git(
        "restored",
        "checkout",
        lambda repo: ignore(repo, "config/mine", tracked="config/app"),
        branch_name="other",
    ),
    "checkout over an equal staged edit": git(
        "rejected",
        "checkout",
        lambda repo: (differ_in_first(repo), repo.stage("first", "the target's version")),
        branch_name="other",
    ),
    "checkout over a deletion": git(
        "rejected",
        "checkout",
        lambda repo: (differ_in_first(repo), (repo.root / "first").unlink()),
        branch_name="other",
    ),
    "checkout, then an ignored file": git(
        "conflict",
        "checkout",
        then=lambda repo: (repo.put(".gitignore", "second"), repo.put("second", "a secret")),
        branch_name="other",
    ),
    "checkout, then the previous branch deleted": git(
        "conflict", "checkout", then=lambda repo: repo.git("branch", "-D", "main"), branch_name="other"
    ),
    "branch from an annotated tag": git(
        "restored",
        "create_branch",
        lambda repo: repo.git("tag", "-am", "v1", "v1"),
        branch_name="a",
        base_branch="v1",
    ),
    "branch from a name that a tag shares": git(
        "restored",
        "create_branch",
        lambda repo: repo.git("tag", "other"),
        branch_name="a",
        base_branch="other",
    ),
    "branch in a rebase": git("conflict", "create_branch", then=start_rebase, branch_name="topic"),
    "commit, then a merge": git("conflict", "commit", then=start_clean_merge, message="m"),
    "add, then intent to add": git(
        "conflict", "add", then=lambda repo: (repo.put("mine"), repo.git("add", "-N", "mine")), files=["new"]
    ),
    "add, then git gc": git(
        "conflict", "add", then=lambda repo: repo.git("gc", "--prune=now"), files=["new"]
    ),
    "checkout, then an edit": git(
        "conflict", "checkout", then=lambda repo: repo.put("first"), branch_name="other"
    ),
}
SERVER_OF_TOOL = {write.tool: write.server for write in WRITES}


def test_every_tool_is_declared(servers) -> None:
    declarations = [served.declaration for served in servers.values()]
    assert {name for item in declarations for name in item.writes} == set(SERVER_OF_TOOL)
    assert len(SERVER_OF_TOOL) == 15
    for declaration in declarations:
        assert declaration.warnings == []
        assert declaration.reads == {
            name for name, tool in declaration.tools.items() if tool.annotations.read_only_hint
        }


def test_recorded_changes_stay_readable(servers) -> None:
    """Editing a rule's `before` or `state` escalates the undo of every change that an earlier release recorded."""
    digests = {
        name: ActionRunner(served.declaration, name, None, is_local=True, cwd="/").reads_digest[:8]
        for served in servers.values()
        for name in served.declaration.writes
    }
    assert digests == {
        "create_directory": "ec1288d6",
        "edit_file": "408fcaea",
        "move_file": "5b877e5d",
        "write_file": "81f7fde0",
        "add_observations": "14537579",
        "create_entities": "b7e4b8e2",
        "create_relations": "d3847950",
        "delete_entities": "4ef53512",
        "delete_observations": "9177b961",
        "delete_relations": "d3847950",
        "git_add": "b21bc51f",
        "git_checkout": "c0f2cc2c",
        "git_commit": "c15ef687",
        "git_create_branch": "3c1caac6",
        "git_reset": "307d5558",
    }


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
async def test_call_and_undo(case: Case, servers) -> None:
    """The ledger, the dry run and the undo agree with what is on disk."""
    served = servers[SERVER_OF_TOOL[case.tool]]
    world = served.world
    case.first(world)
    before, step = world.read(), served.steps.create(case.tool, **world.complete(case.arguments))
    result = await step.run_and_settle()
    assert result.state is (RecordState.ABSENT if case.outcome == "rejected" else RecordState.APPLIED), (
        result.why
    )
    if case.outcome in ("rejected", "no-op"):
        assert world.read() == before
        assert case.outcome == "rejected" or not result.changed
        return
    assert result.changed
    if case.outcome == "unverified":
        assert ((await step.undo()).grade, world.read()) == (Grade.UNVERIFIED, before)
        return
    case.then(world)
    changed, [preview] = world.read(), await served.steps.preview(step)
    assert changed != before
    if case.outcome == "conflict":
        assert (await get_failure(step.undo())).type == preview.status.title() == "Conflict"
        assert world.read() == changed
    else:
        assert (preview.status, bool(preview.diff)) == ("ready", True), preview.reason
        assert (await step.undo()).grade in (Grade.EXACT, Grade.EQUIVALENT)
        assert world.read() == before


@pytest.mark.parametrize("is_lost", [False, True], ids=["before the response", "after a lost response"])
@pytest.mark.parametrize("write", [write for write in WRITES if write.tool != "git_add"], ids=str)
async def test_outside_edit_during_call_is_not_adopted(write, is_lost, servers) -> None:
    """The state is read after the user's edit, but the undo must not take that state for the call's own."""
    served = servers[write.server]
    world, connection = served.world, served.connection
    step = served.steps.create(write.tool, **world.complete(write.arguments))
    if is_lost:
        connection.lose_response(write.tool, lambda: write.edit(world))
    else:
        connection.after[write.tool] = lambda: write.edit(world)
    result = await step.run_and_settle()
    edited = world.read()
    assert result.state is (RecordState.IN_DOUBT if is_lost else RecordState.APPLIED)
    await get_failure(step.undo())
    assert world.read() == edited


async def test_checkout_of_more_paths_than_a_command_takes(servers) -> None:
    served = servers["git"]
    repository, name = served.world, "x" * 240
    blob = repository.git("rev-parse", "HEAD:first").strip()
    listing = "".join(f"100644 blob {blob}\t{name}{number}\n" for number in range(1_000))
    tree = repository.git("mktree", given=listing).strip()
    for _ in range(10):  # 2.6 MB of paths
        tree = repository.git("mktree", given=f"040000 tree {tree}\t{name}\n").strip()
    repository.git("branch", "large", repository.git("commit-tree", "-m", "large", tree).strip())
    before = repository.read()
    await (await served.steps.run("git_checkout", **repository.complete({"branch_name": "large"}))).undo()
    assert repository.read() == before


def observe(tool, name):
    key, field = ("observations", "contents") if tool == "add" else ("deletions", "observations")
    return Case("", f"{tool}_observations", {key: [{"entityName": name, field: ["z"]}]})


SEQUENCES = {  # the outcome of undoing the first call while the others are applied
    "new file moved": [write("conflict", "b"), move("", "b", "c")],
    "A-B-A by other spellings": [
        write("conflict", "a.txt", "B", first=link),
        write("", "link", "C"),
        write("", "docs/../link", "B"),
    ],
    "parent moved and moved back": [
        write("conflict", "docs/b"),
        move("", "docs", "x"),
        move("", "x", "docs"),
    ],
    "other files": [write("restored", "docs/b"), write("", "docs/bb"), mkdir("", "docs/c")],
    "observation deleted": [replace(observe("add", "Ada"), outcome="conflict"), observe("delete", "Ada")],
    "other entity and relation": [
        replace(observe("add", "Ada"), outcome="restored"),
        observe("add", "Bob"),
        Case("", "create_relations", {"relations": [relation("Bob", "Ada")]}),
    ],
    "add, then reset": [
        git("conflict", "add", lambda repo: repo.git("reset"), files=["new"]),
        git("", "reset"),
    ],
    "other branch and commit": [
        git("restored", "create_branch", branch_name="a"),
        git("", "create_branch", branch_name="b"),
        git("", "commit", message="m"),
    ],
}


@pytest.mark.parametrize("cases", SEQUENCES.values(), ids=SEQUENCES)
async def test_undo_out_of_order(cases: list[Case], servers) -> None:
    served = servers[SERVER_OF_TOOL[cases[0].tool]]
    cases[0].first(served.world)
    first, *_ = [await served.steps.run(case.tool, **served.world.complete(case.arguments)) for case in cases]
    changed = served.world.read()
    if cases[0].outcome == "conflict":
        assert (await get_failure(first.undo())).type == "Conflict"
    else:
        await first.undo()
    assert (served.world.read() == changed) is (cases[0].outcome == "conflict")


async def test_undo_interrupted_by_lost_response_is_completed(servers) -> None:
    """The entity has been recreated when the response is lost, but its relations have not."""
    served = servers["memory"]
    before = served.world.read()
    step = await served.steps.run("delete_entities", entityNames=["Bob"])
    served.connection.lose_response("create_entities")
    await step.undo()
    assert served.world.read() == before


async def test_concurrent_writes_are_all_kept(servers) -> None:
    """The memory server itself keeps only one of them."""
    served = servers["memory"]
    before = served.world.read()
    steps = await asyncio.gather(
        *(served.steps.run("create_entities", entities=[entity(name)]) for name in "PQRS")
    )
    assert len(served.world.read()) == len(before) + 4
    await asyncio.gather(*(step.undo() for step in steps))
    assert served.world.read() == before


async def test_undo_on_remote_server_leaves_residue(servers, admin_dsn) -> None:
    """Nothing is deleted locally, and the local git is not used."""
    served = servers["filesystem"]
    before = served.world.read()
    async with open_steps(
        DeclaredTools(served.declaration, served.connection, is_local=False), admin_dsn
    ) as steps:
        for step in (
            await steps.run("write_file", path="b", content="x"),
            await steps.run("create_directory", path="c"),
        ):
            assert (await step.undo()).grade is Grade.RESIDUE
    assert sorted(name[:9] for name in served.world.read().keys() - before.keys()) == [
        "b.undone-",
        "c.undone-",
    ]
    remote_git = find_bundled_declaration(
        "mcp-git", servers["git"].declaration.tools.values(), is_local=False
    )
    assert (remote_git.writes, len(remote_git.reads), len(remote_git.warnings)) == (frozenset(), 7, 5)


def test_rules_for_changed_schemas_are_left_out(servers) -> None:
    tools = dict(servers["filesystem"].declaration.tools)
    schema = {"type": "object", "properties": {"from": {"type": "string"}, "to": {"type": "string"}}}
    tools["edit_file"] = tools["edit_file"].model_copy(update={"input_schema": schema})
    declaration = find_bundled_declaration("secure-filesystem-server", tools.values())
    assert declaration.writes == {"write_file", "move_file", "create_directory"}
    assert ["edit_file" in warning for warning in declaration.warnings] == [True]
    older = [tool.model_copy(update={"output_schema": None}) for tool in tools.values()]
    assert find_bundled_declaration("secure-filesystem-server", older).writes == frozenset()
    assert find_bundled_declaration("memory-server", tools.values()) is None
    assert find_bundled_declaration("../filesystem", tools.values()) is None


@pytest.mark.parametrize(
    ("server", "tool", "arguments"),
    [
        ("filesystem", "write_file", {"path": "../outside", "content": "x"}),
        ("filesystem", "move_file", {"source": "missing", "destination": "b"}),
        ("git", "git_commit", {"repo_path": "/", "message": "m"}),
    ],
)
async def test_transparent_tools_return_the_servers_error(
    server, tool, arguments, servers, admin_dsn
) -> None:
    served = servers[server]
    direct = await served.connection.call_tool(tool, arguments)
    async with open_steps(
        DeclaredTools(served.declaration, served.connection, transparent=True), admin_dsn
    ) as steps:
        result = await steps.create(tool, **arguments, unlisted=1).run_with_retries()
    assert not result.changed
    assert result.result["reply"] == direct.model_dump(mode="json", by_alias=True, exclude_unset=True)
    assert result.result["reply"]["isError"]


async def test_dry_run_of_several_changes(servers) -> None:
    """An older change is compared with the state that the newer undos will leave."""
    served = servers["filesystem"]
    steps, files = served.steps, served.world
    changes = [
        await steps.run("write_file", path="docs/guide.txt", content="edited later"),
        await steps.run("create_directory", path="x"),
        await steps.run("write_file", path="x/b", content="in x"),
        await steps.run("write_file", path="a.txt", content="first\n"),
        await steps.run(
            "edit_file", path=str(files.root / "a.txt"), edits=[{"oldText": "first", "newText": "second"}]
        ),
    ][::-1]
    files.put("docs/guide.txt")
    unchanged, previews = files.read(), await steps.preview(*changes)
    assert [preview.status for preview in previews] == ["ready", "ready", "ready", "depends", "conflict"]
    assert previews[0].diff.splitlines()[3:] == ["-second", "+first"]
    assert previews[1].diff.splitlines()[3:] == ["-first", "+two", "+one"]
    assert files.read() == unchanged
    assert [preview.status for preview in await steps.preview(changes[1])] == ["conflict"]
    for change in changes[:4]:
        assert (await change.undo()).grade is Grade.EXACT


class ConformanceWorld:
    """The server's data on disk."""

    def __init__(self, world, edit) -> None:
        self.world, self.edit = world, edit

    async def snapshot(self):
        return self.world.read()

    async def reset(self) -> None:
        self.world.reset()

    async def disturb(self) -> None:
        self.edit(self.world)


CHECKED = [
    write
    for write in WRITES
    if os.environ.get("RESCIND_SOAK")
    or write.tool in ("edit_file", "create_directory", "create_entities", "git_add")
]


@pytest.mark.parametrize("write", CHECKED, ids=str)
async def test_bundled_write_tools_pass_conformance_checks(write, servers, admin_dsn) -> None:
    served = servers[write.server]
    tool = served.steps.tools[write.tool]
    request = tool.request_type(**served.world.complete(write.arguments))
    report = await check_tool(tool, request, ConformanceWorld(served.world, write.edit), ledger=admin_dsn)
    assert report.require().grade is (
        CertifiedGrade.EQUIVALENT if write.server == "memory" else CertifiedGrade.EXACT
    )


@pytest.fixture
async def temporal(servers, connect_app, task_queue):
    tools = Catalogue([*servers["filesystem"].steps.tools, *servers["memory"].steps.tools])
    client = await connect_app(tools)
    async with Worker(
        client, task_queue=task_queue, workflows=[Publish, ExecutePlan], max_cached_workflows=0
    ):
        yield client, tools


async def test_in_a_workflow(servers, temporal, task_queue) -> None:
    """A failed step undoes the earlier one, and the replaced text never reaches Temporal."""
    files, (client, _) = servers["filesystem"].world, temporal
    files.put("a.txt", "a private text")
    before = files.read()
    handle = await client.start_workflow(
        Publish.run, "docs/guide.txt", id=f"{task_queue}-1", task_queue=task_queue
    )
    with pytest.raises(WorkflowFailureError) as failure:
        await handle.result()
    assert failure.value.cause.type == "SagaUndone"
    assert files.read() == before
    history = b"".join(event.SerializeToString() for event in (await handle.fetch_history()).events)
    assert (b"published" in history, b"a private text" in history) == (True, False)
    await client.execute_workflow(Publish.run, "b.txt", id=f"{task_queue}-2", task_queue=task_queue)
    assert (files.root / "b.txt").read_text() == "published"


def build_plan(path: str, **more: Any) -> dict[str, Any]:
    copy = {"path": path, "content": {"$ref": "read.value.content"}, **more}
    return {
        "steps": [
            {"id": "read", "tool": "filesystem.read_text_file", "arguments": {"path": "a.txt"}},
            {"id": "note", "tool": "memory.create_entities", "arguments": {"entities": [entity("Cy")]}},
            {"id": "copy", "tool": "filesystem.write_file", "arguments": copy, "needs": ["note"]},
        ]
    }


async def test_in_a_plan(servers, temporal, task_queue) -> None:
    (client, tools), files, graph = temporal, servers["filesystem"].world, servers["memory"].world
    before = graph.read()

    async def execute(path: str) -> None:
        checked = check(build_plan(path), tools)
        assert not checked.problems
        params = ExecutePlanInput(plan=checked.plan)
        await client.execute_workflow(
            ExecutePlan.run, params, id=f"{task_queue}-{path}", task_queue=task_queue
        )

    with pytest.raises(WorkflowFailureError):
        await execute("missing/copy.txt")
    assert graph.read() == before
    await execute("copy.txt")
    assert (files.root / "copy.txt").read_text() == "two\none\n"
    assert len(graph.read()) == len(before) + 1


def test_plan_validation_uses_the_servers_schemas(servers) -> None:
    tools = Catalogue([*servers["filesystem"].steps.tools, *servers["memory"].steps.tools])
    [problem] = check(build_plan("copy.txt", contents="x"), tools).problems
    assert "Nearest: content" in problem.remedy
    steps = [
        {"id": name, "tool": "filesystem.write_file", "arguments": {"path": "a", "content": name}}
        for name in "ab"
    ]
    assert check({"steps": steps}, tools).problems  # `acts_on` shows that the steps would race
