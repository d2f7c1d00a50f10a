"""Read-only tool that resolves a branch on a git remote."""

from datetime import timedelta

from temporalio import activity

from rescind import Call, Request, Result, Tool
from rescind.evidence import Refused
from rescind.tools.git._config import RemoteAlias
from rescind.tools.git._remote import open_git_remote, treat_errors_as_no_effect
from rescind.tools.git.branch import RefName


class FindBranch(Request):
    """Read a branch from the remote configured under the alias `remote`."""

    remote: RemoteAlias
    branch: RefName


class FoundBranch(Result):
    """A branch and the commit that it points at."""

    remote: str
    branch: str
    commit: str


@activity.defn(no_thread_cancel_exception=True)
def read_branch(call: Call[FindBranch]) -> FoundBranch:
    """Return the branch's current commit.

    Raises:
        Refused: The branch does not exist, or the remote permanently rejected the read.
        NothingHappened: The remote is temporarily unavailable.
    """
    request = call.request
    ref = f"refs/heads/{request.branch}"
    with open_git_remote(request.remote) as remote, treat_errors_as_no_effect():
        refs = remote.read_refs(ref)
    if ref not in refs:
        raise Refused(
            f"the remote {request.remote!r} has no branch {request.branch!r}. Check the branch name"
        )
    return FoundBranch(changed=False, remote=request.remote, branch=request.branch, commit=refs[ref])


FIND_BRANCH: Tool[FindBranch, FoundBranch] = Tool(
    name="git.find_branch",
    description="Read the current commit of a branch on a git remote. Fails if the branch does not exist.",
    forward=read_branch,
    read_only=True,
    timeout=timedelta(seconds=8),
)
