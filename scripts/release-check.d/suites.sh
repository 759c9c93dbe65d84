# shellcheck shell=bash disable=SC2154 # scripts/release-check sets the variables
# The suites of the release check. Each is declared with
#
#   suite NAME LANE MINUTES INPUTS [PROGRAMS]
#
# and run by the function run_NAME, whose argument is a temporary directory. inputs.sh explains the
# inputs. A suite is not started if one of its programs is missing. The lanes run in this order:
#
#   first               alone
#   build               then the binary
#   busy, quiet, pods   then side by side; only the suites of `busy` put much load on their nodes
#   compute             beside those four, at the lowest priority, so its budgets include waiting
#   crates, outside     then side by side; these need a build of `compute`, or a normal priority
#   last                alone, because its suites need an idle host
#
# The suites of a lane run one after another. Together they take three to four hours on two cores.
# A budget only ends a suite that hangs, so the budgets add up to more.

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

suite debian quiet 4 '@binary rel/debian rel/container/bin' dpkg-deb
run_debian() {
  rel/debian/build --program "$RKV_BIN" "$1"
  dpkg-deb --extract "$1"/rkv_*.deb "$1/debian"
  "$1/debian/usr/bin/rkv" demo
}

# The process tests that put much load on their nodes.
full_size_tests=(
  comparing_a_million_keys crowd:: hundred_thousand_keys large_set_among loss_of_any_block
  loss_of_the_primary_at_fifty resume:: salvage_reports_every small_disk:: ten_switchovers
  twenty_backups
)

# The skipped tests belong to other suites, write fixtures, or depend on timing.
suite processes quiet 25 '@binary @harness ct/tests' 'redis-server weed'
run_processes() {
  RKV_CT_CUT_S=180 process_tests --ignored --test-threads 4 "${full_size_tests[@]/#/--skip=}" \
    --skip upgrade:: --skip netns:: --skip keyspace_creation_is_rejected_while \
    --skip monitoring::faults --skip slow_replica:: --skip write_release_archive \
    --skip new_sample_is_restored --skip backups_without_a_snapshot \
    --skip lag_at_half_of_the_saturating_load --skip strict_reads_hold_for_many_seeds \
    --skip set_as_queue:: --skip actors::
}

suite network quiet 15 '@binary @harness ct/tests' 'ip tc nft'
run_network() { RKV_SEEDS=1..3 slow_process_tests netns:: --skip twenty_four_nodes; }

# Its nodes need both cores.
suite fragments last 20 '@binary @harness ct/tests' 'ip tc nft'
run_fragments() { slow_process_tests netns::fragments::twenty_four_nodes; }

# The replies are those of Redis 7.0, which .ci/run installs. Redis 8 has others.
suite differential busy 8 '@binary @harness rel/redis/DIFFERENCES.md' redis-server
run_differential() {
  ct replies
  ct differential --commands 100000
  ct differential --connections --commands 20000
}

suite concurrent busy 10 '@binary @harness'
run_concurrent() {
  for backend in fjall sled memory; do
    ct differential --concurrent --seconds 120 --backend "$backend"
  done
}

# A small run on the build of scripts/system, which checks the writes but is no measurement.
suite life busy 10 @harness cc
run_life() {
  RKV_BIN=$target/system/rkv-ct-node ct life --program "$target/system/rkv-example-node" \
    --keys 20000 --rate 500 --steady 2s --timeout 180s --no-chart --out "$results/life" \
    join flush restart kill power
}

suite strict busy 8 '@binary @harness ct/tests'
run_strict() { RKV_ROUNDS=6 slow_process_tests --nocapture strict_reads_hold_for_many_seeds; }

suite rdb quiet 4 '@binary scripts/rdb' redis-server
run_rdb() {
  scripts/rdb
  scripts/rdb --live-migration
}

suite clients pods 50 '@binary @harness scripts/clients.d'
run_clients() { ct clients cluster alone standalone; }

# It limits the duration of a failover.
suite sentinel last 15 '@binary @harness scripts/clients.d'
run_sentinel() { ct clients sentinel; }

suite alerts quiet 12 '@binary @harness ct/tests scripts/alerts rel/monitoring' 'prometheus promtool'
run_alerts() { scripts/alerts --faults; }

suite dashboard busy 10 \
  '@binary scripts/dashboard scripts/dashboard.mjs scripts/dashboard-cluster.mjs scripts/lint.d' node
run_dashboard() { scripts/dashboard "$results/screenshots"; }

suite full-size busy 40 '@binary @harness ct/tests'
run_full_size() { RKV_CT_MEMBERS=200000 slow_process_tests "${full_size_tests[@]}"; }

# Old releases have only the production timings.
suite upgrade last 25 '@binary @harness ct/tests scripts/upgrade'
run_upgrade() {
  scripts/upgrade latest "$oldest_release"
  scripts/upgrade --services
  RKV_OLD_BIN=$(scripts/upgrade --build "$oldest_release") \
    slow_process_tests keyspace_creation_is_rejected_while
}

suite bank busy 25 '@binary @harness ct/tests'
run_bank() { slow_process_tests --nocapture fifty_faults; }

suite chaos busy 10 '@binary @harness'
run_chaos() { for backend in fjall sled memory; do ct chaos --minutes 1 --backend "$backend"; done; }

suite damage busy 15 '@binary @harness'
run_damage() {
  ct damage --nodes 3 --cases 50
  ct damage --nodes 1 --cases 100
}

suite deployment pods 30 '@binary scripts/deployment scripts/deployment.d rel/container rel/kubernetes' \
  'bwrap ip tc docker-compose kubectl kube-apiserver kube-controller-manager kube-scheduler etcd'
run_deployment() { scripts/deployment --starts 15; }

suite dependencies quiet 2 '@sources scripts/dependencies'
run_dependencies() { scripts/dependencies; }

# A sweep requires the events of its scenario from 200 seeds, and the general ones from 2,000.
suite simulator compute 60 '@sources ct/sim ct/testkit'
run_simulator() {
  sim 200 --storage
  sim 100 --changes --storage
  sim 100 --consolidations
}

suite sites compute 60 '@sources ct/sim ct/testkit'
run_sites() {
  sim 40 --sites
  # This sweep requires the events of both.
  sim 200 --sites --comparisons
}

suite services compute 60 '@sources ct/sim ct/testkit'
run_services() { sim 400 --services; }

suite raft-services compute 60 '@sources ct/sim ct/testkit'
run_raft_services() { sim 200 --raft-services; }

suite large-stores compute 60 '@sources ct/sim ct/testkit'
run_large_stores() { sim 2000 --large-stores; }

# Type-checks the crates from the contents of their packages.
suite packages compute 60 '@crates ct/sim'
run_packages() {
  local archive name
  cargo package --locked --allow-dirty --workspace --no-verify --target-dir "$1"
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

suite sweeps compute 60 '@crates scripts/system scripts/system.d'
run_sweeps() { scripts/system --full; }

suite image outside 8 '@binary rel/container scripts/image' 'buildah debootstrap ip'
run_image() { scripts/image; }

suite minimal crates 15 '@crates scripts/check'
run_minimal() { scripts/check --minimal; }

suite template outside 10 '@binary @crates @head'
run_template() {
  cd "$1" || return
  "$RKV_BIN" new from-path --path "$root"
  # CI has tested the same sources against this checkout, so only the manifest remains.
  cargo tree --manifest-path from-path/Cargo.toml --depth 1
  # Cargo reuses the build of scripts/examples only if the revision is spelled identically.
  "$RKV_BIN" new from-git --git "file://$root" --rev "$(git -C "$root" rev-parse HEAD)"
  cargo test --manifest-path from-git/Cargo.toml --target-dir "$target/outside"
}

suite examples outside 8 '@crates @head scripts/examples scripts/lib.sh' curl
run_examples() { CARGO_TARGET_DIR=$target/outside scripts/examples; }

# Prints Cargo's arguments for each test of the release tier outside rkv-ct. The profiles are those
# that CI has built, except that the unit tests of rkv-kv and rkv-storage repay an optimised build.
# The omitted tests only measure, flush a Redis server or write fixtures.
release_tier_tests() {
  # shellcheck disable=SC2016 # an awk program
  git grep -lzE '^ *#\[ignore' -- 'crates/*.rs' 'ct/sim/*.rs' | xargs -0 awk '
    /^ *#\[ignore/ { is_wanted = !/not a check|flushes it|writes the seed inputs|system tier/ }
    is_wanted && match($0, /fn [a-z0-9_]+\(/) {
      is_wanted = 0
      split(FILENAME, path, "[/.]")
      target = path[3] == "src" ? "--lib" : "--test " path[4]
      if (path[3] != "src" || path[2] ~ /^(kv|storage)$/) target = "--profile system " target
      print "-p rkv-" path[2], target, "-- --ignored", substr($0, RSTART + 3, RLENGTH - 4)
    }'
}

suite ignored crates 20 '@crates ct/sim'
run_ignored() { release_tier_tests | RKV_TEST_TIER=system xargs -L 1 -P 2 cargo test --locked; }

suite fuzz outside 15 '@crates scripts/fuzz' cargo-fuzz
run_fuzz() { scripts/fuzz 10; }

suite stalls last 20 '@binary @harness ct/tests'
run_stalls() {
  ct stalls --max-p99-ms 500 large-requests scripts large-values bitmaps sorted-set list \
    set-and-hash stream-and-geo import
  slow_process_tests slow_replica::
  slow_process_tests actors:: --skip fifty_faults --skip new_sample
  slow_process_tests --nocapture set_as_queue::
}
