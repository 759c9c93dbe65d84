# shellcheck shell=bash
# Runs process tests, background jobs and temporary clusters. Source it before changing directory.

# shellcheck source=../rel/binary.sh
source "$(dirname "${BASH_SOURCE[0]}")/../rel/binary.sh"

# Runs process tests on the build of scripts/system. The arguments go to the test binary.
process_tests() (
  cd "$root" && RKV_TEST_TIER=system cargo test --locked --profile system --package rkv-ct \
    --features tools --test processes -- "$@"
)

# Usage: skip REASON
# Reports that a check is not run. The report of steps.sh repeats the line, and in the release check
# the script fails instead.
skip() {
  [[ -z ${RKV_SKIP_FAILS-} ]] || fail "cannot skip $1"
  echo "skipped: $1"
}

# The job of start_background, while it runs.
background_pid=''

# Usage: start_background LOG COMMAND...
# Starts a command or function at the lowest priority, so that it gets the CPU time that the tests
# leave unused.
# The caller must call stop_background when it exits.
start_background() {
  background_log=$1
  # Job control gives the command a process group, with which its children can be stopped.
  set -m
  {
    set +m
    renice -n 19 -p "$BASHPID" >/dev/null
    "${@:2}"
  } </dev/null >"$background_log" 2>&1 &
  background_pid=$!
  set +m
}

# Waits for that command, prints its output and returns its status.
finish_background() {
  local status=0
  wait "$background_pid" || status=$?
  background_pid=''
  cat "$background_log"
  return "$status"
}

stop_background() {
  [[ -z $background_pid ]] || kill -- "-$background_pid" 2>/dev/null || true
}

# The nodes that are running.
pids=()

# Usage: exec_node PROGRAM DATA_DIR REDIS PEER HTTP [ARGUMENT...]
# Replaces the shell with a node that is named after its data directory. Its database 0 is the
# quorum keyspace, unless the arguments choose the databases.
exec_node() {
  [[ $* == *redis.mode=standalone* ]] || export RKV_REDIS__DATABASES=default,strong
  exec "$1" start --set "node.name=${2##*/}" --set "node.data_dir=$2" \
    --set "listen.redis=$3" --set "listen.peer=$4" --set "listen.http=$5" "${@:6}"
}

# Usage: start_node PROGRAM DATA_DIR [ARGUMENT...]
# Starts a node on free ports and waits until it is ready. Sets redis, peer and http to its addresses.
start_node() {
  local any=127.0.0.1:0 deadline=$((SECONDS + 60))
  mkdir -p "${2%/*}"
  : >"$2.out"
  exec_node "$1" "$2" "$any" "$any" "$any" "${@:3}" >"$2.out" 2>"$2.log" &
  pids+=("$!")
  until read -r _ redis peer http _ < <(grep '^ready ' "$2.out"); do
    if ! kill -0 "${pids[-1]}" 2>/dev/null || ((SECONDS > deadline)); then
      fail "${2##*/} did not become ready: $(<"$2.log")"
    fi
    sleep 0.1
  done
  redis=${redis#redis=} peer=${peer#peer=} http=${http#http=}
}

# Usage: start_cluster PROGRAM DIR [ARGUMENT...]
# Starts and joins three nodes. Sets redises and peers to their addresses, and RKV_NODE to the first.
start_cluster() {
  local number
  redises=() peers=()
  for number in 1 2 3; do
    start_node "$1" "$2/node$number" "${@:3}"
    redises+=("$redis") peers+=("$peer")
    if ((number == 1)); then
      export RKV_NODE=http://$http
    else
      "$1" --quiet --node "http://$http" cluster join "${peers[0]}" >/dev/null
    fi
  done
  "$1" --quiet cluster commit >/dev/null
  "$1" --quiet cluster wait --timeout 5m >/dev/null
}

# Sends signal $1 to all nodes, and waits until they have exited.
stop_nodes() {
  ((${#pids[@]})) || return 0
  kill "-$1" "${pids[@]}" || true
  wait "${pids[@]}" || true
  pids=()
} 2>/dev/null
