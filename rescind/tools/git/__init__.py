"""Tools for branches on git remotes."""

from rescind.tools._packages import guard_imports

with guard_imports(__name__):
    from rescind.tools.git.branch import (
        CREATE_BRANCH,
        Branch,
        CreateBranch,
        NoBranch,
        RefName,
        create_branch,
        delete_branch,
        find_branch,
    )
    from rescind.tools.git.find import FIND_BRANCH, FindBranch, FoundBranch

__all__ = [
    "CREATE_BRANCH",
    "FIND_BRANCH",
    "Branch",
    "CreateBranch",
    "FindBranch",
    "FoundBranch",
    "NoBranch",
    "RefName",
    "create_branch",
    "delete_branch",
    "find_branch",
]
