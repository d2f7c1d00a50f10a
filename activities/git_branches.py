"""Git: the step that creates a branch, implemented in `rescind/tools/git/branch.py`.

- Activity: `create_branch` pushes the branch and a marker ref that identifies the call.
- Compensation: `delete_branch` deletes both, unless the branch has new commits.
- Lookup: `find_branch` reads the marker ref.
"""

from rescind.tools.git import CREATE_BRANCH, CreateBranch, create_branch, delete_branch, find_branch

__all__ = ["CREATE_BRANCH", "CreateBranch", "create_branch", "delete_branch", "find_branch"]
