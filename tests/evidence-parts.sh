# shellcheck shell=bash
# The parts of `tests/evidence`, which sets `$level` to quick, medium or full before it calls one of them.
#
#   part NAME KIND SUMMARY [PATH ..]   declares a part, whose function is part_NAME
#
# The paths are the code that the part guards, and its own files. The kind decides what CI does, which passes `--changed`:
#
#   shared    It reuses the build of the tests, so it always runs: with medium bounds if a path has changed, and otherwise with quick ones.
#   own       It needs minutes, so it runs only if a path has changed.
#   release   It does not fit into CI's hour, or needs a machine of its own. CI names it as not run.

names=()
declare -A kinds summaries paths
# shellcheck disable=SC2034 # tests/evidence reads them.
part() { names+=("$1") && kinds[$1]=$2 && summaries[$1]=$3 && paths[$1]=${*:4}; }

target=${CARGO_TARGET_DIR:-target}
release=$(sed -nE '/^## .*\(commit ([0-9a-f]+)\)$/ { s//\1/p; q; }' CHANGELOG.md)
library=(src Cargo.toml Cargo.lock)
core=(tests/simulator tests/support 'src/register_election*' 'src/config*' 'src/election*' 'src/groups*' 'src/types/membership*' 'src/types/message*' 'src/sim*' 'src/types/state*' 'src/witness*')

is() { [ "${level:?}" = "$1" ]; }

# Only long runs are worth an optimized build.
run() { if is full; then tests/run --release "$@"; else tests/run "$@"; fi; }

with_seeds() { # MEDIUM FULL COMMAND ..
  case $level in
    quick) STREAMRAFT_SEED=${STREAMRAFT_SEED:-0} STREAMRAFT_SEEDS=1 "${@:3}" ;;
    medium) STREAMRAFT_SEEDS=$1 "${@:3}" ;;
    full) STREAMRAFT_SEEDS=$2 "${@:3}" ;;
  esac
}

# For tests that have no smaller bounds than their usual ones. Below the full level, this only checks that the filter matches.
if_full() { # CARGO'S OPTION .. -- FILTER [OPTION ..]
  if is full; then tests/run "$@" --nocapture; else cargo test --quiet "$@" --list | grep -c ': test$'; fi
}

part elections shared 'elections under random faults' "${core[@]}" tests/election
part_elections() {
  with_seeds 500 1000000 run --test election -- invariants::random --nocapture
  with_seeds 500 100000 run --test election -- founding::random --nocapture
  with_seeds 60 5000 run --test election -- slow_hosts:: --nocapture
  with_seeds 500 100000 run --test election -- witness::random --nocapture
  with_seeds 2000 100000 run --test election -- judge:: --nocapture
  with_seeds 2000 1000000 run --test election -- pairs::a_sample --nocapture
}

part replicas shared 'elections through a register under random faults' "${core[@]}" tests/election
part_replicas() { with_seeds 100 5000 run --test election -- register::random --nocapture; }

part groups shared 'many elections with shared heartbeats' "${core[@]}" tests/election
part_groups() {
  # It takes 108 seeds to go through all leadership timeouts.
  with_seeds 108 5000 run --test election -- groups::random::no_random leases_vary --nocapture
  with_seeds 20 1000 run --test election -- groups::chaos
  if_full --test election -- a_thousand_groups --ignored
}

part services shared 'whole services under random faults' "${library[@]}" tests/services tests/support
part_services() {
  local fixed=42
  if is quick; then fixed=1; fi
  (unset STREAMRAFT_SEED && STREAMRAFT_SEEDS=$fixed run --test services -- random_services --nocapture)
  # Unlike the fixed seeds, a few new ones may break a rule for times or log lines. CI tries none.
  if [ "${mode:?}" = changed ]; then
    if_full --test services -- new_seeds --ignored
  else
    local first=${STREAMRAFT_SEED:-$fixed} search=(--test services -- new_seeds --ignored --nocapture)
    # Thousands of seeds need an optimized build, which has no debug assertions. So a release also tries a few without optimization.
    if is medium; then STREAMRAFT_SEED=$first STREAMRAFT_SEEDS=42 tests/run "${search[@]}"; fi
    STREAMRAFT_SEED=$first with_seeds 3000 10000 tests/run --release "${search[@]}"
  fi
}

part past shared 'clusters with a past of up to two hours react like fresh ones' "${library[@]}" tests/transport/contract tests/support
part_past() {
  # Without optimization, a long past takes up to a minute. About one seed in four has a short one, and the others are left out.
  local pasts=short_pasts
  if is full; then pasts=long_pasts; fi
  with_seeds 150 5000 run --test transport -- past::$pasts --include-ignored --nocapture
}

run_both_levels() { # OPTION ..
  local second=()
  mapfile -t second < <(tests/second-level "$@")
  tests/run "$@"
  tests/run "$@" -- --ignored --exact "${second[@]}"
}

# A compiler bug has once kept replicas from leading, but only with optimization. The cores are generic, so the test program compiles them.
part optimized release 'whole services, compiled as for production' "${library[@]}" tests/services
part_optimized() { STREAMRAFT_SEED=0 STREAMRAFT_SEEDS=6 run_both_levels --config profile.dev.package.streamraft-tests.opt-level=3 --test services; }

part logs shared 'the replicated log under random faults, and its linearizability' "${core[@]}" 'src/agreement*' 'src/encoding*' 'src/raft*' 'src/replicated*' tests/log 'tests/services/replicated*'
part_logs() {
  with_seeds 500 100000 run --test log -- random:: --nocapture
  with_seeds 100 10000 run --test log -- linear::simulated --nocapture
  with_seeds 40 10000 run --test services -- replicated::writes --nocapture
  with_seeds 10 1000 run --test services -- replicated::rollouts --ignored --nocapture
  if is quick; then if_full --test log -- linear::simulated --ignored; else run --test log -- linear::simulated --ignored; fi
}

part log-past shared 'typed state with a past of restarts, new ids and short-lived clients is as small as a fresh one' \
  "${core[@]}" 'src/agreement*' 'src/encoding*' 'src/raft*' 'src/replicated*' tests/log
part_log_past() { with_seeds 4 2000 run --test log -- replicated::past::random --ignored --nocapture; }

# `tests/long` runs the smallest searches of all models.
model() { # FILTER OR --skip=FILTER ..
  if is full; then tests/model/large "$@"; else STREAMRAFT_MODEL=start tests/run --test model -- --include-ignored "$@"; fi
  if is medium; then tests/run --test model -- --ignored --nocapture "$@"; fi
}
# What the models share, and what all but the register's model contain.
search=(tests/model/{Cargo.toml,main.rs,run.rs})
election=("${search[@]}" tests/model/{clocks,post,tables,view}.rs 'src/config*' 'src/election*' 'src/types/membership*' 'src/types/message*' 'src/types/state*')

part model-election shared 'the model check of one election; full: all four models take 3.5 CPU-hours' "${election[@]}" \
  tests/model ':!tests/model/groups*' ':!tests/model/log*' ':!tests/model/register*'
part_model_election() { model --skip=groups:: --skip=log:: --skip=register::; }

part model-groups shared 'the model check of groups' "${election[@]}" 'src/groups*' 'tests/model/groups*' tests/model/{judge,letters,node}.rs
part_model_groups() { model groups::; }

part model-log shared 'the model check of the replicated log' "${election[@]}" 'tests/model/log*' 'src/raft/replication*' \
  src/raft/{entry,limits,message,pace,sizes,tail,terms}.rs
part_model_log() { model log::; }

part model-register shared 'the model check of elections through a register' "${search[@]}" 'src/register_election*' 'tests/model/register*' \
  'src/election/delay_history*' 'src/election/lag*' 'src/election/timestamp*'
part_model_register() { model register::; }

part seeds shared 'all other randomized tests, with more seeds'
part_seeds() {
  STREAMRAFT_SEEDS=6 if_full --lib -- store::disk::tests
  if is full; then
    STREAMRAFT_SEEDS=200 run_both_levels --release --test election
    STREAMRAFT_SEEDS=40 run_both_levels --release --test log
    STREAMRAFT_SEEDS=40 run --test types
  fi
  with_seeds 100 10000 run --test log -- properties::
  with_seeds 100 10000 run --test transport -- procedures::removed_nodes
}

part processes shared 'real processes under pauses, kills, and faults of networks, disks and clocks'
part_processes() {
  STREAMRAFT_ROUNDS=1000 if_full --test programs -- job::
  if is full; then STREAMRAFT_ROUNDS=300 tests/run --package streamraft-registers --package streamraft --test registers -- command::guard:: --nocapture; fi
  STREAMRAFT_ROUNDS=10 if_full --test programs -- routing::counters::
  STREAMRAFT_FAULTS=500 if_full --test programs -- faults::
}

part failed-sync release 'a log survives a real sync that fails; needs root and a loop device' 'src/raft/store*' tests/programs/disk
part_failed_sync() { tests/run --test programs -- --ignored failed_sync::a_log; }

part mutants shared 'injected bugs that the tests must catch; full: three hours'
part_mutants() {
  tests/mutants/run --check
  if is full; then
    tests/mutants/run
    tests/mutants/run --cores
  fi
}

part day release 'routine operations on kv while clients write' "${library[@]}" examples/kv tests/programs/kv/day
part_day() {
  cargo build --quiet --features heavy --example kv
  may_skip tests/programs/kv/day "$target/debug/examples/kv"
}

part dashboard release 'the dashboard in a browser' "${core[@]}" examples/dashboard tests/dashboard
part_dashboard() {
  cargo build --quiet --example dashboard
  may_skip tests/dashboard/run "$target/debug/examples/dashboard"
}

part upgrades release 'nodes of kv are upgraded from the last release, and rolled back' "${library[@]}" examples/kv tests/programs/kv/day tests/released/mixed/kv
part_upgrades() {
  git cat-file -e "$release" || { echo "skipped | history | commit $release is not in this clone: fetch the whole history" && return; }
  # This also builds the two programs for the next step.
  tests/released/mixed/kv
  may_skip tests/programs/kv/day "$target/mixed/kv-today" "$target/mixed/kv-earlier" | sed "s|updates=|release=$release &|"
}

part mixed own 'replicas of the last release and of the current code in one cluster' "${library[@]}" tests/released/mixed ':!tests/released/mixed/kv'
part_mixed() { if is full; then may_skip tests/released/mixed/run; else may_skip tests/released/mixed/run --quick; fi; }

part documented own 'the examples and doc tests of the last release compile with the current code' "${library[@]}" tests/released/{documented,upgrade.patch,mixed/run}
part_documented() { may_skip tests/released/documented; }

# .ci/run runs the other tests on real servers, and this reuses its build.
part register-outages release 'the registers on real servers, beside client-go and through a long outage' "${library[@]}" tests/registers
part_register_outages() {
  tests/registers/install
  # Both tests mostly wait, so they run at the same time.
  tests/run --package streamraft-registers --package streamraft --test registers -- client_go outage:: --ignored --show-output --test-threads=2
}

part clients release 'each client of a database or cloud builds alone' "${library[@]}"
part_clients() {
  for feature in postgres object-store kubernetes; do
    cargo clippy --quiet --package streamraft --lib --no-default-features --features "$feature" -- -D warnings
  done
  # No other package adds features to this build, as in `cargo install`.
  cargo clippy --quiet --package streamraft --bins --no-default-features --features cli -- -D warnings
}

part platforms release 'the tests pass under Wine, and compile for Windows and macOS' "${library[@]}" examples tests
part_platforms() { may_skip tests/platforms; }

part fuzz release 'no input causes a panic' "${library[@]}" tests/fuzz tests/log/properties
part_fuzz() { if is full; then may_skip tests/fuzz/run 600; else may_skip tests/fuzz/run 1; fi; }

part kubernetes release 'the service, the operator and the bank in a real Kubernetes; needs a machine of its own' "${library[@]}" examples/{bank,operator,service} tests/cluster
part_kubernetes() {
  if is full; then
    may_skip tests/cluster/run
    may_skip tests/cluster/run service:random:3600
  else
    may_skip tests/cluster/run service:kill:1 bank:kill
  fi
}

part counts own 'instruction counts stay within their limits; needs valgrind' "${library[@]}" benches/peers
part_counts() { may_skip benches/peers/counts; }

part failover release 'the failover benchmark runs' "${library[@]}" benches/failover
part_failover() {
  local trials=1
  if is full; then trials=50; fi
  cargo test --package streamraft-benches --bench failover -- --trials $trials
}

# Changes to a new directory that holds the crate as it would be published.
enter_package() { # NAME
  local unpacked=${folder:?}/$1
  cargo package --quiet --locked --allow-dirty --no-verify --package streamraft
  mkdir "$unpacked"
  tar -xmf "$target/package/streamraft-$(cargo pkgid streamraft | sed 's/.*[#@]//').crate" --strip-components=1 -C "$unpacked"
  cd "$unpacked" || return
}

part package release 'the packaged crate and its unit tests compile on their own' "${library[@]}" examples/support
part_package() {
  local build
  build=$(realpath "$target")
  enter_package package
  cargo check --quiet --target-dir "$build" --lib --profile test
  cargo check --quiet --target-dir "$build" --lib --profile test --all-features
  cargo check --quiet --target-dir "$build" --all-features
}

part minimal-versions release 'all features compile with the oldest direct dependencies that Cargo.toml allows' "${library[@]}"
part_minimal_versions() {
  local build
  build=$(realpath -m "$target/minimal")
  enter_package minimal
  # Users do not get the dev-dependencies, which could demand newer versions than the library does.
  sed -i '/^\[.*dev-dependencies/,/^$/d' Cargo.toml
  RUSTC_BOOTSTRAP=1 cargo generate-lockfile --quiet -Z direct-minimal-versions
  cargo check --quiet --locked --target-dir "$build" --all-features
}

has_tool() { command -v "$1" > /dev/null || { echo "skipped | $1 | cargo install --locked $1" && false; }; }

part api release 'only the upgrade steps break the API of the last release, and the changes of the API are listed for a review' "${library[@]}"
part_api() {
  .ci/interface
  # The changelog must mention the changes that matter to users.
  if has_tool cargo-public-api; then cargo +nightly public-api --all-features diff "$release..HEAD"; fi
  # A second opinion. Without the release type, it would accept every break in a new major version.
  if has_tool cargo-semver-checks; then
    cargo semver-checks --package streamraft --all-features --release-type minor --baseline-rev "$release" ||
      echo "Release only if each finding above has an upgrade step in CHANGELOG.md."
  fi
}

# Cargo does not build the following packages with the workspace.
check_package() { # FOLDER [OPTION ..]
  cargo fmt --check --manifest-path "$1/Cargo.toml"
  cargo clippy --quiet --locked --manifest-path "$1/Cargo.toml" --target-dir "$target/outside" "${@:2}" -- -D warnings
}

part check-operator release 'the operator example compiles' "${library[@]}" examples/operator
part_check_operator() { check_package examples/operator/package --all-targets --features cluster-tests; }

part check-fuzz release 'the fuzz targets compile' "${library[@]}" tests/fuzz tests/log/properties
part_check_fuzz() { check_package tests/fuzz; }

part check-peers release 'the comparison with other Raft libraries compiles' "${library[@]}" benches/peers ':!benches/peers/counts*'
part_check_peers() { check_package benches/peers; }

part check-etcd release 'the load generator for etcd compiles' benches/etcd/grpc examples/kv/bench
part_check_etcd() { check_package benches/etcd/grpc; }
