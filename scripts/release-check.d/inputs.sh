# shellcheck shell=bash
# Computes the digest of what a suite depends on. A suite's inputs are paths, and these sets:
#
#   @sources   the sources and manifests of the product
#   @binary    the program under test, which the suite finds in RKV_BIN
#   @harness   the test tools, with the scripts that build and start them; not ct/tests
#   @crates    the product with its tests, examples and guides
#   @head      the commit's version of the other inputs, for a suite that builds from git

# Prints the hash and path of each file that matches the pathspecs, as it is in the working tree.
hash_files() {
  local file
  git ls-files --cached --others --exclude-standard -z -- "$@" | sort -zu |
    while IFS= read -r -d '' file; do
      [[ ! -f $file ]] || printf '%s\0' "$file"
    done | xargs -0r sha256sum
}

# Describes input $1 in lines that change whenever it does.
describe_input() {
  case $1 in
    @sources)
      hash_files Cargo.toml Cargo.lock .cargo config ':(glob)crates/*/template/**'
      hash_files crates ':!*.md' ':!*.png' ':(exclude,glob)crates/*/'{tests,examples,benches,fuzz}'/**'
      ;;
    @binary) if [[ -n ${RKV_BIN-} ]]; then sha256sum <"$RKV_BIN"; else describe_input @sources; fi ;;
    @harness)
      describe_input @sources
      hash_files ct ':!*.md' ':!*.png' ':!ct/tests' ':!ct/sim'
      # The tools use only the simulator's check of linearizability.
      hash_files ct/sim/Cargo.toml ct/sim/src/commands.rs 'ct/sim/src/check/linearizability*'
      hash_files crates/node/examples crates/rdb/tests/fixtures scripts/{ct,system,system.d,lib.sh} rel/binary.sh
      ;;
    @crates) hash_files Cargo.toml Cargo.lock .cargo config crates ct/{features,testkit} ':!*.png' ;;
    @head) git diff HEAD -- Cargo.toml Cargo.lock crates ;;
    @*) fail "unknown input $1" ;;
    *)
      [[ -e $1 ]] || fail "the input $1 does not exist"
      hash_files "$1"
      ;;
  esac
}

# Prints the digest of the inputs of suite $1, of its definition and of the compiler's version.
# shellcheck disable=SC2154 # scripts/release-check declares the table of inputs
digest_of() {
  local input
  {
    rustc --version
    declare -f "run_${1//-/_}"
    for input in ${inputs_of[$1]}; do
      describe_input "$input"
    done
  } | sha256sum | cut -d ' ' -f 1
}
