# shellcheck shell=bash
# Selects the rkv binary for the scripts in rel/ and scripts/. Source it before changing directory.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
target=${CARGO_TARGET_DIR:-target}
[[ $target == /* ]] || target=$root/$target
[[ -z ${CARGO_TARGET_DIR-} ]] || export CARGO_TARGET_DIR=$target

fail() {
  printf 'error: %s\n' "$*" >&2
  exit 1
}

# Makes RKV_BIN absolute if it is set. Exits unless it names an executable file.
resolve_rkv_bin() {
  if [[ -z ${RKV_BIN-} ]]; then
    unset RKV_BIN
    return
  fi
  [[ $RKV_BIN == /* ]] || RKV_BIN=$PWD/$RKV_BIN
  [[ -f $RKV_BIN && -x $RKV_BIN ]] || fail "RKV_BIN is not an executable file: $RKV_BIN"
  export RKV_BIN
}

# Unless RKV_BIN is set, builds rkv with the profile `dist` and sets RKV_BIN to it.
resolve_or_build_dist() {
  if [[ -z ${RKV_BIN-} ]]; then
    (cd "$root" && rel/cargo build --package rkv-node)
    RKV_BIN=$target/dist/rkv
  fi
  resolve_rkv_bin
}
