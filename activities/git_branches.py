"""Git: the step that creates a branch, implemented in `rescind/tools/git/branch.py`."""

from activities._ready_made import use_tool
from rescind.tools import git
from rescind.tools.git.branch import CreateBranch, create_branch, delete_branch, find_branch

__all__ = ["CREATE_BRANCH", "CreateBranch"]

CREATE_BRANCH = use_tool(
    git.CREATE_BRANCH,
    forward=create_branch,  # pushes the branch and a marker ref that identifies the call
    compensate=delete_branch,  # deletes both, unless the branch has new commits
    lookup=find_branch,  # reads the marker ref
)
