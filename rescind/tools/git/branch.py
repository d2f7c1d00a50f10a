"""Tool that creates a branch on a git remote, using the git command line."""

import re
from datetime import timedelta
from typing import Annotated

from pydantic import AfterValidator, BaseModel, ConfigDict, Field
from temporalio import activity

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Risk,
    Tool,
    Unknown,
    remember_blocking,
    remembered,
)
from rescind.evidence import Conflict, Refused, Unproven
from rescind.tools.git._config import RemoteAlias, identify_remote
from rescind.tools.git._remote import (
    GitRemote,
    RefUpdate,
    compute_object_id,
    open_git_remote,
    treat_errors_as_no_effect,
)

_INVALID_REF_PATTERN = re.compile(
    r"[\x00-\x20\x7f~^:?*\[\\]|\.\.|@\{|//|^/|/$|\.$|(^|/)\.|\.lock(/|$)|^-|^HEAD$|^@$"
)
"""Matches what `git check-ref-format` and `git branch` reject in a branch name."""


def _validate_ref_name(name: str) -> str:
    match = _INVALID_REF_PATTERN.search(name)
    if match:
        raise ValueError(
            f"{name!r} is not a valid git branch name because of {match.group() or 'its form'!r}"
        )
    return name


RefName = Annotated[str, Field(min_length=1, max_length=200), AfterValidator(_validate_ref_name)]


class CreateBranch(Request):
    """Create a branch.

    Attributes:
        remote: Alias of a remote configured on the worker.
        branch: Branch name. The branch must not exist yet.
        from_ref: Branch, tag or full ref name to start from.
    """

    remote: RemoteAlias
    branch: RefName
    from_ref: RefName = "main"


class Branch(Result):
    """The created branch and its initial commit."""

    remote: str
    branch: str
    commit: str


class NoBranch(BaseModel):
    """Before-image: the branch did not exist. `commit` is its intended starting point."""

    model_config = ConfigDict(frozen=True)

    commit: str


@activity.defn(no_thread_cancel_exception=True)
def create_branch(call: Call[CreateBranch]) -> Branch:
    """Atomically push the branch and a marker ref that records which call created it.

    Raises:
        Refused: The branch exists, `from_ref` does not exist, or the remote rejected the push.
        NothingHappened: The remote could not be read, or a ref moved concurrently.
        GitFailed: The outcome is unknown.
    """
    request = call.request
    branch = _branch_ref(call)
    marker = _marker_ref(call)
    with open_git_remote(request.remote) as remote:
        with treat_errors_as_no_effect():
            refs = remote.read_refs(
                branch, marker, f"{marker}^{{}}", *_candidate_source_refs(request.from_ref)
            )
            result = _get_branch_from_marker(call, refs)
            if result and branch in refs:
                return result
            _require_refs_absent(call, refs)
            source = _resolve_source_ref(request, refs)
            commit = remote.fetch(source, len(refs[source]))
            tag = remote.write_tag(_build_marker_tag(call, commit))
        remember_blocking(NoBranch(commit=commit))
        # Push the marker first, so that a server crash between the refs cannot leave an unmarked branch.
        up_to_date = remote.push(RefUpdate(marker, None, tag), RefUpdate(branch, None, commit))
        if branch in up_to_date and marker not in up_to_date:
            remote.revert_push(RefUpdate(marker, tag, None))
            raise Refused(
                f"{_branch_label(call)} was created concurrently by another client. This step left no changes"
            )
    return Branch(remote=request.remote, branch=request.branch, commit=commit)


@activity.defn(no_thread_cancel_exception=True)
def delete_branch(receipt: Receipt[CreateBranch, Branch]) -> Restoration:
    """Atomically delete the branch and its marker.

    Raises:
        Conflict: The branch has moved, its marker does not match this call, or the remote is empty. Nothing was
            deleted.
    """
    call = receipt.call
    result = receipt.result
    branch = _branch_ref(call)
    marker = _marker_ref(call)
    tag = compute_object_id("tag", _build_marker_tag(call, result.commit), len(result.commit))
    with open_git_remote(call.request.remote) as remote:
        refs = remote.read_refs(branch, marker, *_list_landmark_refs(call))
        if not refs:
            raise Conflict(
                f"{_format_empty_remote(call)}. Nothing was deleted. Correct the remote's URL and retry"
            )
        if branch not in refs and marker not in refs:
            return Restoration.nothing(f"{_branch_label(call)} and its marker were already deleted")
        if refs.get(marker) != tag:
            raise Conflict(
                f"cannot verify that this step created {_branch_label(call)}: its marker {marker} is "
                f"{refs.get(marker, 'missing')}. Nothing was deleted. Delete the branch manually if it is yours"
            )
        if branch not in refs:
            remote.push(RefUpdate(marker, tag, None))
            return Restoration.nothing(
                f"{_branch_label(call)} was already deleted; its marker has been removed"
            )
        if refs[branch] != result.commit:
            raise Conflict(
                f"{_branch_label(call)} has moved from {result.commit} to {refs[branch]} since this step created "
                "it. Nothing was deleted. Keep the branch or delete it manually"
            )
        # Delete the marker last, so that a server crash cannot leave an unmarked branch.
        try:
            remote.push(RefUpdate(branch, result.commit, None), RefUpdate(marker, tag, None))
        except Refused as error:
            raise Refused(
                f"{error}. If the branch is protected, delete {_branch_label(call)} and its marker {marker} in the "
                "git host's web interface"
            ) from error
        return _verify_deletion(remote, call)


@activity.defn(no_thread_cancel_exception=True)
def find_branch(call: Call[CreateBranch]) -> Applied[Branch] | Absent | Unknown:
    """Look up whether this call created the branch, using its marker ref.

    Raises:
        GitFailed: The remote could not be read.
    """
    branch = _branch_ref(call)
    marker = _marker_ref(call)
    with open_git_remote(call.request.remote) as remote:
        refs = remote.read_refs(branch, marker, f"{marker}^{{}}", *_list_landmark_refs(call))
    if not refs and remembered(NoBranch):
        return Unknown(why=_format_empty_remote(call))
    result = _get_branch_from_marker(call, refs)
    if result and branch in refs:
        return Applied(result=result)
    if marker in refs:
        return Unknown(
            why=(
                f"the marker {marker} records that {_branch_label(call)} was created, but it does not match the "
                "remote's current refs"
            )
        )
    if branch in refs and remembered(NoBranch):
        return Unknown(
            why=(
                f"{_branch_label(call)} appeared during this step without a marker: either another client created "
                f"it or the marker {marker} was deleted"
            )
        )
    return Absent()


def _identify_repository(request: CreateBranch) -> str:
    return identify_remote(request.remote)


CREATE_BRANCH = Tool(
    name="git.create_branch",
    description=(
        "Create a branch on a git remote. The undo deletes it unless it has new commits. An operator must delete it "
        "if the host protects it from deletion."
    ),
    forward=create_branch,
    compensate=delete_branch,
    lookup=find_branch,
    system=_identify_repository,
    is_reversible=True,
    acts_on=("git/{remote}/{branch}",),
    detect_conflicts=True,
    risk=Risk.LOW,
    timeout=timedelta(seconds=10),
    undo_timeout=timedelta(seconds=10),
    # GitHub Enterprise allows a push's pre-receive hooks five seconds in total, even if the client disconnects ("About
    # pre-receive hooks"). No documented limit was found for other hosts.
    max_provider_delay=timedelta(seconds=5),
)


def _branch_ref(call: Call[CreateBranch]) -> str:
    return f"refs/heads/{call.request.branch}"


def _marker_ref(call: Call[CreateBranch]) -> str:
    return f"refs/rescind/{call.key}"


def _branch_label(call: Call[CreateBranch]) -> str:
    return f"the branch {call.request.branch!r} of the remote {call.request.remote!r}"


def _list_landmark_refs(call: Call[CreateBranch]) -> list[str]:
    """Return refs of which the step's repository is expected to keep one. A step may have no recorded system."""
    return ["HEAD", *_candidate_source_refs(call.request.from_ref)]


def _format_empty_remote(call: Call[CreateBranch]) -> str:
    return (
        f"the remote {call.request.remote!r} has no default branch and no {call.request.from_ref!r}, from which this "
        f"step created {call.request.branch!r}, so it may be another repository"
    )


def _verify_deletion(remote: GitRemote, call: Call[CreateBranch]) -> Restoration:
    """Read the refs again, because a hook or a mirror can bring them back."""
    if remaining := remote.read_refs(_branch_ref(call), _marker_ref(call)):
        return Restoration.unverified(
            f"the remote {call.request.remote!r} accepted the deletion, but has {' and '.join(remaining)} again"
        )
    return Restoration.exact()


def _build_marker_tag(call: Call[CreateBranch], commit: str) -> bytes:
    """Return a tag object naming the call, branch and commit. Its hash is compared, so the text must not change."""
    return (
        f"object {commit}\ntype commit\ntag {call.key}\ntagger Rescind <rescind@localhost> 0 +0000\n\n"
        f"created {_branch_ref(call)}\n"
    ).encode()


def _get_branch_from_marker(call: Call[CreateBranch], refs: dict[str, str]) -> Branch | None:
    """Return the branch as this call created it, or None without a valid marker. It may have moved since."""
    marker = _marker_ref(call)
    commit = refs.get(f"{marker}^{{}}")
    if commit is None or refs[marker] != compute_object_id(
        "tag", _build_marker_tag(call, commit), len(commit)
    ):
        return None
    return Branch(remote=call.request.remote, branch=call.request.branch, commit=commit)


def _require_refs_absent(call: Call[CreateBranch], refs: dict[str, str]) -> None:
    if _marker_ref(call) in refs:
        raise Unproven(
            f"the marker {_marker_ref(call)} records that this step created {_branch_label(call)}, but it does not "
            "match the remote's current refs. This attempt changed nothing. Inspect the remote and delete the marker "
            "if it is obsolete"
        )
    if _branch_ref(call) in refs:
        raise Refused(
            f"{_branch_label(call)} already exists. Nothing was changed. Choose another name, or delete that branch "
            "first"
        )


def _candidate_source_refs(from_ref: str) -> list[str]:
    if from_ref.startswith("refs/"):
        return [from_ref]
    return [f"refs/heads/{from_ref}", f"refs/tags/{from_ref}"]


def _resolve_source_ref(request: CreateBranch, refs: dict[str, str]) -> str:
    for ref in _candidate_source_refs(request.from_ref):
        if ref in refs:
            return ref
    raise Refused(
        f"the remote {request.remote!r} has no branch or tag {request.from_ref!r} to start from. Nothing was changed. "
        "Set from_ref to an existing ref"
    )
