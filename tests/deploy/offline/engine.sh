# shellcheck shell=bash
# Runs a Docker engine in FOLDER until standard input closes, so that it also ends if the tests are killed.
# Usage: unshare --net --mount bash engine.sh FOLDER
set -eu
folder=$1 cgroup=$(basename "$1")

# With cgroup v1, the root of a cgroup namespace keeps the containers within the caller's limits. With v2, a group that has
# processes of its own cannot serve as that root.
hierarchies=$(findmnt --raw --noheadings --types cgroup,cgroup2 --output FSTYPE,FS-OPTIONS,TARGET)
if [[ $hierarchies == *"cgroup "* ]]; then
  [ "${2:-}" = in-namespace ] || exec unshare --cgroup bash "$0" "$folder" in-namespace
  umount --recursive /sys/fs/cgroup
  mount --types tmpfs none /sys/fs/cgroup
  while read -r type options target; do
    mkdir --parents "$target"
    mount --types "$type" --options "$options" none "$target"
  done <<<"$hierarchies"
  # Beside other tests, the scheduler would give all containers together only the time of one process.
  cpu=$(findmnt --noheadings --first-only --types cgroup --options cpu --output TARGET)/$cgroup
  mkdir "$cpu"
  echo 4096 >"$cpu/cpu.shares"
fi

# An empty /run and an empty configuration keep the engine away from the machine's own.
mount --types tmpfs none /run
echo '{}' >/run/daemon.json
ip link set lo up

# The containers and their mounts end with the first process of the PID namespace.
unshare --pid --fork --mount-proc bash -c '"$@" & cat <&0 & wait -n' engine \
  dockerd --config-file /run/daemon.json --host "unix://$folder/socket" --data-root "$folder/data" \
  --cgroup-parent "/$cgroup" --dns 127.0.0.1 || true

find /sys/fs/cgroup -depth -type d \( -name "$cgroup" -o -path "*/$cgroup/*" \) -delete
rm -rf "$folder/data"
