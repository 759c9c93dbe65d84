# shellcheck shell=bash
# Loads and observes the servers of `compare --cold` and `compare --scale`.

# shellcheck source=../lib.sh
source "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
export LC_ALL=C

# Exceeds the time for which rkv postpones compactions after a burst of writes.
readonly COMPACTION_DELAY_S=12
# A server is idle while it uses at most this much CPU time per second.
readonly IDLE_CPU_MS=50
readonly TIMEOUT_S=14400

# Prints the header of the running script, and exits.
usage() {
  sed -n '1d; /^#/!q; s/^# \?//p' "$0" >&2
  exit 2
}

# Exits with the usage unless all arguments are positive integers.
require_positive() {
  local number
  for number; do
    [[ $number =~ ^[1-9][0-9]*$ ]] || usage
  done
}

now_ms() {
  echo $((${EPOCHREALTIME/./} / 1000))
}

# Prints $1 / $2 with two decimals, or a dash if $2 is zero.
ratio() {
  awk -v dividend="$1" -v divisor="$2" \
    'BEGIN { if (divisor == 0) print "-"; else printf "%.2f\n", dividend / divisor }'
}

# Runs redis-cli on the server that was started last.
redis_cli() {
  redis-cli -h "${redis%:*}" -p "${redis##*:}" "$@"
}

# Usage: metric HTTP_ADDRESS PATTERN
# Prints the sum of the series that match the pattern. Fails if there is none.
metric() {
  curl --silent --show-error --fail --noproxy '*' --max-time 60 "http://$1/metrics" |
    awk -v pattern="^$2[ {]" '$0 ~ pattern { sum += $NF; found = 1 }
      END { if (!found) exit 1; printf "%.0f\n", sum }' || fail "failed to read the metric $2"
}

# Prints the total CPU time of the given processes. Linux counts it in ticks of 10 ms.
cpu_ms() {
  local pid
  for pid; do
    sed 's/.*) //' "/proc/$pid/stat" || fail "the server with process ID $pid has exited"
  done | awk '{ ticks += $12 + $13 } END { printf "%.0f\n", ticks * 10 }'
}

# Waits until the servers have been idle for so long that no compaction is pending. Sets idle_at_ms
# to the start of that period, and idle_cpu_ms to the servers' total CPU time at its start.
# shellcheck disable=SC2034 # the callers read the results
wait_until_idle() {
  local idle_s=0 deadline=$((SECONDS + TIMEOUT_S)) previous_ms current_ms
  current_ms=$(cpu_ms "${pids[@]}")
  while ((idle_s < COMPACTION_DELAY_S)); do
    ((SECONDS < deadline)) || fail "the servers did not become idle"
    ((idle_s > 0)) || idle_at_ms=$(now_ms) idle_cpu_ms=$current_ms
    sleep 1
    previous_ms=$current_ms
    current_ms=$(cpu_ms "${pids[@]}")
    idle_s=$((current_ms - previous_ms > IDLE_CPU_MS * ${#pids[@]} ? 0 : idle_s + 1))
  done
}

# Usage: print_msets KEYS VALUE_BYTES
# Prints MSETs of 500 keys, or of about 1 MB, in RESP. The keys are those of `rkv bench`, scattered
# by a prime stride. Each value is different random Base64, which LZ4 and Snappy cannot compress.
print_msets() {
  head --bytes $(($1 * $2 * 3 / 4 + 3)) /dev/urandom | base64 --wrap "$2" |
    awk -v keys="$1" -v bytes="$2" '
      BEGIN { batch = bytes <= 2000 ? 500 : int(1000000 / bytes) + 1 }
      NR > keys { next }
      (NR - 1) % batch == 0 {
        remaining = keys - NR + 1
        printf "*%d\r\n$4\r\nMSET\r\n", 1 + 2 * (remaining < batch ? remaining : batch)
      }
      {
        key = (key + 2654435761) % keys
        printf "$16\r\nkey:%012d\r\n$%d\r\n%s\r\n", key, bytes, $0
      }'
}

# Usage: load_keys KEYS VALUE_BYTES
# Loads the server that was started last. Fails if any reply is an error.
load_keys() {
  local output
  output=$(print_msets "$1" "$2" | redis_cli --pipe --pipe-timeout 300 2>&1) ||
    fail "failed to load the keys: $(tail -n 5 <<<"$output")"
}
