# shellcheck shell=bash
# Functions for managing the three local nodes. Sourced by the scripts in rel/.

set -euo pipefail

source "$(dirname "${BASH_SOURCE[0]}")/binary.sh"
rel=$root/_rel
# shellcheck disable=SC2034 # used by the scripts that source this file
nodes=(1 2 3)

say() { printf '%s\n' "$*"; }

# Runs rkv with the configuration and HTTP address of node $1.
rkv() {
  local node=$1
  shift
  "$rel/node$node/bin/rkv" "$@"
}

# Prints the address of listener $2 (redis, peer or http) of the running node $1. Fails until the
# node has printed its addresses, because another process may be listening there.
address_of() {
  [[ -f $rel/node$1/node.out && $(<"$rel/node$1/node.out") =~ \ $2=([^[:space:]]+) ]] || return 1
  printf '%s\n' "${BASH_REMATCH[1]}"
}

need_build() {
  [[ -x $rel/node1/bin/rkv ]] || fail "no release found in _rel: run rel/build first"
}

# Exits with a usage error unless $1 is a valid node number.
need_node() {
  case ${1-} in
    1 | 2 | 3) ;;
    *) fail "usage: rel/$(basename "$0") N, with N = 1, 2 or 3" ;;
  esac
}

# Prints the PID of node $1, or fails if it is not running. Checks the directory of its program,
# because the PID may have been reused, or the file copied from another checkout.
pid_of() {
  local file=$rel/node$1/node.pid pid program
  [[ -f $file ]] || return 1
  pid=$(<"$file")
  program=$(readlink "/proc/$pid/exe") || return 1
  [[ ${program%/*} -ef $rel/node$1/bin ]] || return 1
  printf '%s\n' "$pid"
}

# Succeeds if node $1 returns 200 for /health/ready. Avoids curl, which may not be installed.
is_ready() {
  local http status=
  http=$(address_of "$1" http) || return 1
  {
    printf 'GET /health/ready HTTP/1.0\r\nHost: %s\r\n\r\n' "$http" >&3
    IFS= read -r -t 2 status <&3
  } 3<>"/dev/tcp/${http%:*}/${http##*:}" || true
  [[ $status == *' 200 '* ]]
} 2>/dev/null

# Waits up to $3 tenths of a second for process $2 of node $1 to exit.
wait_gone() {
  local i
  for ((i = 0; i < $3; i++)); do
    kill -0 "$2" 2>/dev/null || return 0
    sleep 0.1
  done
  return 1
}

# Starts node $1 without waiting, because it becomes ready only once a majority is running.
launch_node() {
  local node=$1 folder=$rel/node$1 pid
  if pid=$(pid_of "$node"); then
    say "node$node is already running (pid $pid)"
    return
  fi
  mkdir -p "$folder/log"
  rm -f "$folder/node.out"
  # setsid keeps the node running after this shell exits.
  RUST_BACKTRACE=1 setsid "$folder/bin/rkv" start >"$folder/node.out" 2>>"$folder/log/node.log" </dev/null &
  pid=$!
  printf '%s\n' "$pid" >"$folder/node.pid"
}

# Waits until node $1 is ready.
await_node() {
  local node=$1 folder=$rel/node$1 pid i
  pid=$(<"$folder/node.pid")
  for ((i = 0; i < 200; i++)); do
    if ! kill -0 "$pid" 2>/dev/null; then
      tail -n 10 "$folder/log/node.log" >&2
      fail "node$node exited during startup; see $folder/log/node.log"
    fi
    if is_ready "$node"; then
      say "node$node is ready (pid $pid): redis $(address_of "$node" redis), http $(address_of "$node" http)"
      return
    fi
    sleep 0.1
  done
  fail "node$node was not ready within 20 s: it may be waiting for the other nodes, which rel/up starts, or for \`rkv cluster commit\` if its data is gone; see $folder/bin/rkv status"
}

stop_node() {
  local node=$1 pid
  if ! pid=$(pid_of "$node"); then
    say "node$node is not running"
    return
  fi
  kill -TERM "$pid" 2>/dev/null || true
  if wait_gone "$node" "$pid" 200; then
    say "node$node stopped"
  else
    kill -KILL "$pid" 2>/dev/null || true
    wait_gone "$node" "$pid" 50 || fail "node$node (pid $pid) cannot be stopped"
    say "node$node did not stop within 20 s of SIGTERM and was killed"
  fi
  rm -f "$rel/node$node/node.pid"
}
