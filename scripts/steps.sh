# shellcheck shell=bash
# Runs the steps of a check, and reports their results and costs. Source it after lib.sh.
#
# A failed step does not stop the later ones. Scripts that call each other share one report, in the
# directory RKV_REPORT_DIR, and the outermost script prints it.

owns_report=no

# Starts a report, unless a calling script has. The caller must call delete_report when it exits.
start_report() {
  local host
  [[ -z ${RKV_REPORT_DIR-} ]] || return 0
  owns_report=yes
  RKV_REPORT_DIR=$(mktemp -d)
  export RKV_REPORT_DIR
  : >"$RKV_REPORT_DIR/steps"
  host=$(rustc -vV | sed -n 's/^host: //p' | tr 'a-z.-' 'A-Z__')
  # shellcheck disable=SC2154 # lib.sh sets root
  export "CARGO_TARGET_${host}_RUNNER=$root/scripts/steps.d/time-tests"
}

delete_report() {
  [[ $owns_report == no ]] || rm -rf "$RKV_REPORT_DIR"
}

# Usage: step NAME COMMAND...
# Runs a command or function in a subshell, and records its status, output and times. The CPU time
# includes every process that the command has waited for. Do not call this in a condition, where
# bash would disable `set -e` for the function.
step() {
  local name=$1 log status TIMEFORMAT='%0R %0U %0S'
  shift
  log=$(mktemp "$RKV_REPORT_DIR/output.XXXXXX")
  printf '\n== %s\n' "$name"
  set +e
  (
    time (
      set -e
      "$@" </dev/null 2>&1 | tee "$log"
    )
  ) 2>"$log.time"
  status=$?
  set -e
  printf '%s\t%s\t%s\t%s\t%s\n' "$$" "$name" "$status" "$log" "$(tail -n 1 "$log.time" | tr ' ' '\t')" \
    >>"$RKV_REPORT_DIR/steps"
}

# Succeeds if all steps of this script have passed.
steps_have_passed() {
  awk -F '\t' -v script=$$ '$1 == script && $3 != 0 { exit 1 }' "$RKV_REPORT_DIR/steps"
}

# Prints the report if this script owns it, and returns whether all of its steps have passed.
finish_report() {
  if [[ $owns_report == no ]]; then
    steps_have_passed
    return
  fi
  # Not in a subshell, which has no children.
  times >"$RKV_REPORT_DIR/cpu"
  "$root/scripts/steps.d/report" "$RKV_REPORT_DIR" "$SECONDS"
}
