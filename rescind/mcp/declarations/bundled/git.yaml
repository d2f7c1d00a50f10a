# For mcp-server-git; tested with 2026.10.19.
# The server cannot move a ref or unstage one file, and its reads return prose, so these rules run the local git.
# Reflog entries and unreachable objects remain after an undo.
# A merge, rebase, cherry-pick, revert or bisection that began after a staging, commit or checkout makes its undo a
# conflict. A new branch is not deleted if it has moved, is checked out, or is being rebased or bisected.
# After a lost response, git_add is in doubt. The undo of a git_add that staged nothing is `unverified`.
name: git
version: 1
server:
  name: mcp-git
  synchronous: true
  max_provider_delay: 0
  cwd: $before.repository
tools:
  # git_reset is not the inverse: it would also unstage what the user had staged.
  # No `applied`: nothing shows who staged a file.
  git_add:
    acts_on: &repository [$request.repo_path, $before.repository]
    conflicts_on: &staging "$join('/', [before.directories[0], 'index'])"
    before: &before_staging
      <<: &open_repository
        # The server goes first, so that git never runs in a directory that the server rejects.
        served: {tool: git_branch, arguments: {repo_path: $request.repo_path, branch_type: local}}
        repository: $absolute_path(request.repo_path, [cwd])
        branches: {run: [git, branch]}
        # That of this worktree, and the one that all worktrees share.
        directories:
          run: [git, rev-parse, --path-format=absolute, --git-dir, --git-common-dir]
          select: "$split(value, '\n')"
      unmerged: {run: [git, ls-files, --unmerged], select: $value != ''}
      intended: {run: [git, diff-files, --name-only, --diff-filter=A], select: $value != ''}
      tree: {when: "$!(before.unmerged)", run: [git, write-tree]}
    state: &index
      # Unlike a tree, the listing includes conflicts, flags and entries from `git add -N`.
      index: {run: [git, ls-files, --stage, -v], select: $sha256(value), if_changed: &restaged the index has changed}
      head: &head
        run: [git, rev-parse, --verify, HEAD]
        absent: "fatal: Needed a single revision"
        if_changed: &moved HEAD has moved
      staged: {run: [git, diff, --cached, --name-status, --no-renames, --no-color], if_changed: *restaged}
      operation: &operation
        local: find_files
        arguments:
          directory: $before.directories[0]
          patterns: [MERGE_HEAD, CHERRY_PICK_HEAD, REVERT_HEAD, BISECT_START, rebase-merge, rebase-apply, sequencer]
        if_changed: a merge, rebase, cherry-pick, revert or bisection has begun or ended
      saved_index:
        when: $before.tree
        run: [git, rev-list, --objects, --quiet, --missing=allow-promisor, $before.tree, --]
        select: true
        absent: ["fatal:", "error:"]
        if_changed: git gc has pruned the earlier index, so it cannot be restored
    require:
      - &same_repository
        that: $before.served == before.branches
        else: The server sees another repository at this path than the local git, so the call could not be undone.
      - &no_conflicts
        that: $!(before.unmerged)
        else: The index has merge conflicts, which an undo could not restore. Use git directly.
      - &no_intended
        that: $!(before.intended)
        else: The index has entries from `git add -N`, which an undo could not restore. Stage or reset them first.
    undo: &restore_index
      - {run: [git, reset, --quiet, $before.tree, --, .]}

  git_reset:
    acts_on: *repository
    conflicts_on: *staging
    before:
      <<: *before_staging
      flagged: {run: [git, ls-files, -v], select: "$split(value, '\n')[?!starts_with(@, 'H ')] != `[]`"}
    state: *index
    require:
      - *same_repository
      - *no_conflicts
      - *no_intended
      - that: $!(before.flagged)
        else: The index has skip-worktree or assume-unchanged flags, which this call would drop. Use git directly.
    applied: $after.staged == '' && after.head == before.head
    undo: *restore_index

  git_commit:
    acts_on: *repository
    conflicts_on: &current_ref >-
      $before.branch && join('/', [before.directories[1], 'refs/heads', before.branch])
      || join('/', [before.directories[0], 'HEAD'])
    timeout: 60  # hooks may be slow
    before:
      <<: *open_repository
      start: *head
      merging: {run: [git, rev-parse, --verify, MERGE_HEAD], absent: "fatal: Needed a single revision"}
      unmerged: {run: [git, ls-files, --unmerged], select: $value != ''}
      tree: {when: "$!(before.unmerged)", run: [git, write-tree]}
    state:
      head: *head
      branch: &branch {run: [git, branch, --show-current], if_changed: another branch is checked out}
      commit:
        when: $state.head && state.head != before.start
        run: [git, log, "-1", --no-show-signature, "--format=parent %P%ntree %T%n%B"]
        if_changed: *moved
      pushed:
        when: $state.commit
        run: [git, for-each-ref, --contains, HEAD, "--format=%(refname)", refs/remotes]
        if_changed: the commit was pushed
      operation: *operation
    require:
      - *same_repository
      - *no_conflicts
      - that: $!(before.merging)
        else: A merge is in progress, and an undo could not resume it. Commit with git directly.
    # Null if only the tree or the message differs, as a hook may cause.
    applied: >-
      $after.branch == before.branch && !(after.pushed) && !minus(after.operation, before.operation)
      && starts_with(after.commit || '', join('', ['parent ', before.head || '', `"\n"`]))
      && (ends_with(after.commit, join(`"\n"`, [before.tree, request.message])) || `null`)
    undo:
      - {when: $before.head, run: [git, update-ref, -m, "undo: commit", HEAD, $before.head, $after.head]}
      - {when: "$!(before.head)", run: [git, update-ref, -d, HEAD, $after.head]}

  git_create_branch:
    acts_on: *repository
    conflicts_on: "$join('/', [before.directories[1], before.ref])"
    before:
      <<: *open_repository
      ref: >-
        $starts_with(request.branch_name, 'refs/heads/') && request.branch_name
        || join('', ['refs/heads/', request.branch_name])
      base:
        when: $!starts_with(request.base_branch || '', '-')
        run: [git, rev-parse, --verify, "$join('', [request.base_branch || 'HEAD', '^{commit}'])"]
        absent: ["fatal:", "error:"]
    state:
      # For an annotated tag, the server points the branch at the tag object.
      object:
        run: [git, show-ref, --verify, --hash, $before.ref]
        absent: "fatal: '"
        if_changed: &branch_moved the branch has moved
      commit:
        when: $state.object
        run: [git, rev-parse, --verify, "$join('', [state.object, '^{commit}'])"]
        if_changed: *branch_moved
      checked_out:
        when: $state.object
        run: [git, for-each-ref, "--format=%(worktreepath)", $before.ref]
        if_changed: the branch is checked out
      # HEAD is detached meanwhile, but returns to the branch.
      in_use:
        local: find_files
        arguments:
          directory: $before.directories[1]
          patterns:
            - rebase-*/head-name
            - rebase-merge/update-refs
            - BISECT_START
            - worktrees/*/rebase-*/head-name
            - worktrees/*/rebase-merge/update-refs
            - worktrees/*/BISECT_START
          lines: [$before.ref, "$join('/', split(before.ref, '/')[2:])"]
        if_changed: the branch is being rebased or bisected
    require: [*same_repository]
    applied: $after.commit == before.base && !(after.checked_out) && after.in_use == before.in_use
    undo:
      - {run: [git, update-ref, -d, $before.ref, $after.object]}

  git_checkout:
    acts_on: *repository
    conflicts_on:
      - *current_ref
      - "$join('/', [before.directories[0], 'HEAD'])"
      - "$before.target_branch && join('/', [before.directories[1], 'refs/heads', request.branch_name])"
      # The working files that it replaces, which another server may write too.
      - >-
        $before.differing[?@] && split(join('', [before.repository, '/',
        join(join('', [`"\u0000"`, before.repository, '/']), before.differing[?@])]), `"\u0000"`) || `null`
    timeout: 60
    before:
      <<: *open_repository
      start: *branch
      start_commit: *head
      # git prefers a branch to a tag of the same name only here.
      target_branch:
        run: [git, show-ref, --verify, --hash, "$join('', ['refs/heads/', request.branch_name])"]
        absent: "fatal: '"
      target:
        when: $!starts_with(request.branch_name, '-')
        run: [git, rev-parse, --verify, "$before.target_branch || join('', [request.branch_name, '^{commit}'])"]
        absent: ["fatal:", "error:"]
      differing:
        when: $before.start_commit && before.target
        run: [git, diff-tree, -r, -z, --name-only, $before.start_commit, $before.target]
        select: $split(value, `"\u0000"`)
      # git usually rejects these itself, but not a deletion or an edit that equals the target's version.
      staged: &uncommitted
        when: $before.differing
        run: [git, diff, --cached, -z, --name-only, --no-renames]
        select: $overlapping(split(value, `"\u0000"`), before.differing)[:20]
      unstaged:
        <<: *uncommitted
        run: [git, diff, -z, --name-only, --no-renames, --ignore-submodules]
    state:
      branch: *branch
      # Later commits on the previous branch do not prevent a return to it.
      head: {<<: *head, when: "$!(state.branch) || state.branch != before.start"}
      modified:
        run: [git, --no-optional-locks, status, --porcelain, --untracked-files=no]
        if_changed: files were edited or staged
      untracked:
        <<: *uncommitted
        run: [git, ls-files, -z, --others]
        if_changed: an untracked or ignored file would be overwritten
      previous_branch:
        when: $before.start && before.start_commit
        run: [git, show-ref, --verify, "$join('', ['refs/heads/', before.start])"]
        select: true
        absent: "fatal: '"
        if_changed: the previous branch was deleted
      operation: *operation
    require:
      - *same_repository
      - that: $before.start_commit
        else: The current branch has no commit, so an undo could not return to it. Commit first.
      - that: $!starts_with(before.start, '-')
        else: The current branch is named like an option, so an undo could not return to it. Rename it first.
      - that: $!(before.operation)
        else: A merge, rebase or similar operation is in progress, and an undo could not resume it. End it first.
      - that: $!(before.untracked)
        else: The checkout would overwrite untracked or ignored files, which an undo could not restore. Move them first.
      - that: $!(before.staged || before.unstaged)
        else: Files that differ between the commits have uncommitted changes. Commit or stash them first.
    applied: >-
      $(after.head || before.start_commit) == before.target
      && (!(before.target_branch) || after.branch == request.branch_name)
      && !(after.operation) && (after.modified == before.modified || `null`)
    undo:
      - {when: $before.branch, run: [git, switch, --quiet, --no-overwrite-ignore, --no-guess, $before.branch]}
      - {when: "$!(before.branch)", run: [git, switch, --quiet, --no-overwrite-ignore, --detach, $before.head]}

  git_status: {reads: true}
  git_diff_unstaged: {reads: true}
  git_diff_staged: {reads: true}
  git_diff: {reads: true}
  git_log: {reads: true}
  git_show: {reads: true}
  git_branch: {reads: true}
