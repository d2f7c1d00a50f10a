# shellcheck shell=bash
# Sourced by the other scripts. Installs and starts what the tests need on Debian, and makes a skipped test fail.
# Python 3.15 and Node.js 26 must be on the PATH, because Debian packages neither.

as_root() { if [ "$(id -u)" = 0 ]; then "$@"; else sudo -n "$@"; fi; }

apt_install() {
  as_root apt-get update -qq
  as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null
}

# Install the Debian packages that the tests need, if they are missing.
install_packages() {
  local missing=()
  command -v git >/dev/null || missing+=(git)
  command -v ssh-keygen >/dev/null || missing+=(openssh-client)
  command -v make >/dev/null || missing+=(make)
  command -v dockerd >/dev/null || missing+=(docker.io)
  command -v chromium >/dev/null || missing+=(chromium fonts-noto-color-emoji)
  [ -x /usr/sbin/nginx ] || missing+=(nginx-light)
  command -v docker-compose >/dev/null || missing+=(docker-compose)
  [ -x /usr/bin/busybox ] || [ -x /bin/busybox ] || missing+=(busybox-static)
  compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || missing+=(postgresql)
  [ -x /usr/sbin/pgbouncer ] || missing+=(pgbouncer)
  command -v promtool >/dev/null || missing+=(prometheus)
  if [ "${is_release_check:-}" ]; then
    # For the field trial and the counts.
    command -v redis-server >/dev/null || missing+=(redis-server)
    command -v valgrind >/dev/null || missing+=(valgrind)
    # For tests/deploy/test_compose_up.py, which downloads its own Docker and Compose.
    [ -x /usr/sbin/debootstrap ] || missing+=(debootstrap)
    [ -e /usr/share/keyrings/debian-archive-keyring.gpg ] || missing+=(debian-archive-keyring)
    [ -x /usr/sbin/iptables ] || missing+=(iptables)
    command -v ip >/dev/null || missing+=(iproute2)
    command -v runc >/dev/null || missing+=(runc)
    command -v socat >/dev/null || missing+=(socat)
  fi
  [ ${#missing[@]} -eq 0 ] || apt_install "${missing[@]}"

  # An extension is built for one major version, which is known only once the server is installed.
  local major
  major=$(printf '%s\n' /usr/lib/postgresql/*/bin/postgres | cut -d/ -f5 | sort -n | tail -n 1)
  [ -e "/usr/lib/postgresql/$major/lib/plpgsql_check.so" ] || apt_install "postgresql-$major-plpgsql-check"
}

# Start a Docker engine for this run alone, and name it to the tests. The machine's own engine is never contacted.
# Containers use the host's network, so no bridge is needed.
start_docker() {
  if [ -e /sys/class/net/docker0 ]; then  # an engine that starts with --bridge=none deletes it
    echo "This machine has a Docker bridge, which a second engine would delete. No test was run. Use a machine without" >&2
    echo "Docker, or run 'make check' with RESCIND_DOCKER_SOCKET set to your engine's socket." >&2
    exit 1
  fi
  docker_dir=$(mktemp -d /tmp/rescind-ci-docker.XXXXXX)  # the path of a socket must be short
  export RESCIND_DOCKER_SOCKET=$docker_dir/socket
  as_root dockerd --host "unix://$RESCIND_DOCKER_SOCKET" --group "$(id -gn)" \
    --data-root "$docker_dir/data" --exec-root "$docker_dir/exec" --pidfile "$docker_dir/pid" \
    --iptables=false --ip6tables=false --bridge=none >"$docker_dir/log" 2>&1 &
  dockerd_job=$!
  trap stop_docker EXIT
  for _ in $(seq 120); do
    docker --host "unix://$RESCIND_DOCKER_SOCKET" version >/dev/null 2>&1 && return
    sleep 0.5
  done
  echo "the Docker engine did not start:" >&2
  tail -n 20 "$docker_dir/log" >&2
  exit 1
}

stop_docker() {
  as_root kill "$(cat "$docker_dir/pid" 2>/dev/null)" 2>/dev/null || true
  wait "$dockerd_job" 2>/dev/null || true
  as_root umount "$docker_dir/exec/netns/default" 2>/dev/null || true  # the engine leaves this mount behind
  as_root rm -rf "$docker_dir" || true
}

install_packages
start_docker
export RESCIND_NOTHING_SKIPPED=1
