# shellcheck shell=bash disable=SC2154 # scripts/release-check sets the variables
# The suites of the release check. Each is declared with
#
#   suite NAME LANE MINUTES INPUTS [PROGRAMS]
#
# and run by the function run_NAME, whose argument is a temporary directory. inputs.sh explains the
# inputs. A suite is not started if one of its programs is missing. The lanes run in this order:
#
#   first          alone
#   build, nodes   one suite after another; the latter mostly wait for their nodes
#   compute        meanwhile, at the lowest priority, so these budgets include waiting
#   last           alone; these need a build of `compute`, or the whole host

# Upgrades start from this release and the latest. scripts/upgrade alone tests every release.
oldest_release=beef1f9

# Builds what several suites use. It counts towards no budget.
shared_builds() {
  [[ -z ${is_due[ci]-}${is_due[upgrade]-} ]] || scripts/upgrade --build latest
  [[ -z ${is_due[upgrade]-} ]] || scripts/upgrade --build "$oldest_release"
  # CI builds this beside its tests.
  [[ -n ${is_due[ci]-} ]] || scripts/system --build
}

# These build first, so that a suite never runs the programs of other sources.
ct() { scripts/system --build && "$target/system/rkv-ct" "$@"; }
# The simulator prints its fresh seeds, and how to repeat a run.
sim() { scripts/system --build && "$target/system/rkv-sim" --fresh "$@"; }
slow_process_tests() { process_tests --ignored --test-threads 2 "$@"; }

suite ci first 45 . 'go rubocop dpkg-deb'
run_ci() { .ci/run; }

# The one production build, with the command of rel/README.md.
suite install build 30 @sources
run_install() {
  cargo install --locked --force --profile dist --path crates/node --root "$results/installed"
  "$installed" demo
}

suite debian nodes 4 '@binary rel/debian rel/container/bin' dpkg-deb
run_debian() {
  rel/debian/build --program "$RKV_BIN" "$1"
  dpkg-deb --extract "$1"/rkv_*.deb "$1/debian"
  "$1/debian/usr/bin/rkv" demo
}

# The skipped tests belong to other suites, write fixtures, or depend on timing.
suite processes nodes 30 '@binary @harness' 'redis-server weed'
run_processes() {
  local longest=sites_converge_after_a_cut_of_ten_minutes status=0
  # The test runner would start it last.
  process_tests --ignored "$longest" &
  process_tests --ignored --test-threads 3 --skip "$longest" --skip upgrade:: --skip netns:: \
    --skip keyspace_creation_is_rejected_while --skip monitoring::faults --skip slow_replica:: \
    --skip write_release_archive --skip new_sample_is_restored --skip backups_without_a_snapshot \
    --skip lag_at_half_of_the_saturating_load --skip strict_reads_hold_for_many_seeds \
    --skip set_as_queue:: --skip actors:: || status=1
  wait "$!" && return "$status"
}

suite network nodes 8 '@binary @harness' 'ip tc nft'
run_network() { slow_process_tests netns::; }

suite upgrade nodes 21 '@binary @harness scripts/upgrade'
run_upgrade() {
  scripts/upgrade latest "$oldest_release"
  scripts/upgrade --services
  RKV_OLD_BIN=$(scripts/upgrade --build "$oldest_release") \
    slow_process_tests keyspace_creation_is_rejected_while
}

suite chaos nodes 10 '@binary @harness'
run_chaos() { for backend in fjall sled memory; do ct chaos --minutes 1.5 --backend "$backend"; done; }

suite damage nodes 10 '@binary @harness'
run_damage() { for nodes in 3 1; do ct damage --nodes "$nodes" --cases 100; done; }

suite differential nodes 8 '@binary @harness rel/redis/DIFFERENCES.md' redis-server
run_differential() {
  ct replies
  ct differential --commands 200000
  ct differential --connections --commands 40000
}

suite rdb nodes 4 '@binary scripts/rdb' redis-server
run_rdb() {
  scripts/rdb
  scripts/rdb --live-migration
}

suite clients nodes 15 '@binary @harness scripts/clients.d'
run_clients() { ct clients; }

suite alerts nodes 10 '@binary @harness scripts/alerts rel/monitoring' 'prometheus promtool'
run_alerts() { scripts/alerts --faults; }

suite dashboard nodes 7 \
  '@binary scripts/dashboard scripts/dashboard.mjs scripts/dashboard-cluster.mjs scripts/lint.d' node
run_dashboard() { scripts/dashboard "$results/screenshots"; }

suite deployment nodes 45 '@binary scripts/deployment scripts/deployment.d rel/container rel/kubernetes' \
  'bwrap ip tc docker-compose kubectl kube-apiserver kube-controller-manager kube-scheduler etcd'
run_deployment() { scripts/deployment; }

suite dependencies nodes 2 '@sources scripts/dependencies'
run_dependencies() { scripts/dependencies; }

# Type-checks the crates from the contents of their packages.
suite packages compute 60 @crates
run_packages() {
  local archive name
  cargo package --locked --workspace --no-verify --target-dir "$1"
  mkdir "$1/unpacked"
  cd "$1/unpacked" || return
  cp "$root/Cargo.lock" .
  printf '[workspace]\nresolver = "3"\nmembers = ["rkv-*"]\n[patch.crates-io]\n' >Cargo.toml
  for archive in "$1"/package/*.crate; do
    tar -xzf "$archive"
    name=$(basename "$archive" .crate)
    echo "${name%%-[0-9]*} = { path = \"$name\" }" >>Cargo.toml
  done
  # Archives have fixed mtimes, so a persistent target directory would hide changes.
  CARGO_PROFILE_DEV_DEBUG=false cargo check --workspace --target-dir "$1/build"
}

# Only the image's first stage has no more than a C compiler and Rust. It fails in any profile if it
# lacks a tool or a file.
suite image-build compute 60 '@sources rel/container rel/cargo scripts/image' 'buildah debootstrap ip'
run_image_build() { IMAGE_PROFILE=dev scripts/image --build; }

# Compiles for template, examples and fuzz, whose tests would time out at a low priority.
suite builds compute 60 '@crates @head scripts/examples scripts/fuzz' cargo-fuzz
run_builds() {
  CARGO_TARGET_DIR=$target/outside scripts/examples --build
  scripts/fuzz --build
}

suite simulator compute 60 '@sources ct/sim ct/testkit'
run_simulator() {
  sim 500 --storage
  sim 500 --changes --storage
}

suite sites compute 60 '@sources ct/sim ct/testkit'
run_sites() {
  sim 200 --sites
  sim 200 --sites --comparisons
}

suite services compute 60 '@sources ct/sim ct/testkit'
run_services() { sim 1000 --services; }

suite large-stores compute 60 '@sources ct/sim ct/testkit'
run_large_stores() { sim 2000 --large-stores; }

suite sweeps compute 60 '@crates scripts/system scripts/system.d'
run_sweeps() { scripts/system --full; }

suite image last 6 '@binary rel/container scripts/image' 'buildah debootstrap ip'
run_image() { scripts/image; }

suite minimal last 12 '@crates scripts/check'
run_minimal() { scripts/check --minimal; }

suite strict last 15 '@binary @harness'
run_strict() { RKV_ROUNDS=30 slow_process_tests --nocapture strict_reads_hold_for_many_seeds; }

suite template last 10 '@binary @crates @head'
run_template() {
  cd "$1" || return
  "$RKV_BIN" new from-path --path "$root"
  # CI has tested the same sources against this checkout, so only the manifest remains.
  cargo tree --manifest-path from-path/Cargo.toml --depth 1
  # Cargo reuses the build of scripts/examples only if the revision is spelled identically.
  "$RKV_BIN" new from-git --git "file://$root" --rev "$(git -C "$root" rev-parse HEAD)"
  cargo test --manifest-path from-git/Cargo.toml --target-dir "$target/outside"
}

suite examples last 8 '@crates @head scripts/examples scripts/lib.sh' curl
run_examples() { CARGO_TARGET_DIR=$target/outside scripts/examples; }

# Prints Cargo's arguments for each test of the release tier outside rkv-ct. The profiles are those
# that CI has built, except that the unit tests of rkv-storage repay an optimised build. The omitted
# tests only measure, flush a Redis server or write fixtures.
release_tier_tests() {
  # shellcheck disable=SC2016 # an awk program
  git grep -lzE '^ *#\[ignore' -- 'crates/*.rs' 'ct/sim/*.rs' | xargs -0 awk '
    /^ *#\[ignore/ { is_wanted = !/not a check|flushes it|writes the seed inputs|system tier/ }
    is_wanted && match($0, /fn [a-z0-9_]+\(/) {
      is_wanted = 0
      split(FILENAME, path, "[/.]")
      target = path[3] == "src" ? "--lib" : "--test " path[4]
      if (path[3] != "src" || path[2] == "storage") target = "--profile system " target
      print "-p rkv-" path[2], target, "-- --ignored", substr($0, RSTART + 3, RLENGTH - 4)
    }'
}

suite ignored last 15 @crates
run_ignored() { release_tier_tests | RKV_TEST_TIER=system xargs -L 1 -P 2 cargo test --locked; }

suite fuzz last 15 '@crates scripts/fuzz' cargo-fuzz
run_fuzz() { scripts/fuzz 10; }

suite stalls last 20 '@binary @harness'
run_stalls() {
  ct stalls --max-p99-ms 500 large-requests scripts large-values bitmaps sorted-set list \
    set-and-hash stream-and-geo import
  slow_process_tests slow_replica::
  slow_process_tests actors::
  slow_process_tests --nocapture set_as_queue::
}
