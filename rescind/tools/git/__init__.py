"""Tools for branches on git remotes.

The tools need git 2.32 or newer. They use your SSH setup, `~/.netrc`, credential helpers, `http.*` and
`core.sshCommand`, but no hooks or signing. `git.create_branch` rejects the step on a host without atomic pushes; users
report that Azure DevOps and AWS CodeCommit lack them.

A step's system is the host and path of the URL, or the directory of a local repository. Credentials may change, and so
may the choice of SSH or HTTPS on their standard ports. A copy of a local repository is another system.

A rejected atomic push updates no ref, so errors are classified as follows.

- No effect, not retried: a hook declines.
- No effect, retried: connection refused; the ref has moved.
- Unknown, retried: the remote dies in the push.

By default, the aliases are the remotes of the worker's repository. The tools assume that a request acts within five
seconds, so a later effect can be missed.

Each branch has a marker under `refs/rescind/` on the remote. Only the undo removes it, so it outlives a branch that you
delete. If the marker is missing or the new branch is protected, the undo needs an operator. Delete a marker only once
you are sure that you will not undo its saga.
"""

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
