#!/bin/sh
# Usage: serve.sh DIRECTORY
# Serves every bare repository in DIRECTORY over git://, with unauthenticated read and write access.
# Creates app.git with one commit on main if it is missing. Optional: PORT (9418), LISTEN_ADDRESS (all interfaces).
set -eu
repositories=${1:?usage: serve.sh DIRECTORY}

export GIT_CONFIG_NOSYSTEM=1 GIT_CONFIG_GLOBAL=/dev/null
export GIT_AUTHOR_NAME=Rescind GIT_AUTHOR_EMAIL=rescind@localhost
export GIT_COMMITTER_NAME=Rescind GIT_COMMITTER_EMAIL=rescind@localhost

if [ ! -d "$repositories/app.git" ]; then
    staging="$repositories/.app.git.new"
    rm -rf "$staging"
    git init --quiet --bare --initial-branch=main "$staging"
    empty_tree=$(git -C "$staging" hash-object -t tree -w /dev/null)
    commit=$(git -C "$staging" commit-tree "$empty_tree" -m 'Initial commit')
    git -C "$staging" update-ref refs/heads/main "$commit"
    mv "$staging" "$repositories/app.git"  # atomic, so an interrupted run leaves no partial app.git
fi

exec git daemon --reuseaddr --export-all --enable=receive-pack ${LISTEN_ADDRESS:+"--listen=$LISTEN_ADDRESS"} \
    --port="${PORT:-9418}" --base-path="$repositories" "$repositories"
