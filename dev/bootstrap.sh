#!/bin/sh
# First step of every npm script: checks the prerequisites, installs the build tools and the npm
# packages, and then runs SCRIPT on the Node 24 that those packages include.
#
# Usage: bootstrap.sh PURPOSE SCRIPT [ARGUMENT…]
#   check   needs only Node
#   build   also needs Rust and the build tools
#   demo    also needs root
#   system  also needs apt, to install test tools
#   test    is like demo for root. Other users get a partial run, and SCRIPT finds the reason why
#           it cannot build in $BUILD_UNAVAILABLE.
set -eu
cd "$(dirname "$0")/.."
purpose=$1
shift
. dev/prerequisites.sh

BOOTSTRAP_START_SECONDS=$(date +%s)
BUILD_UNAVAILABLE=''
export BOOTSTRAP_START_SECONDS BUILD_UNAVAILABLE
case " $* " in *' --help '*) purpose=check ;; esac
check_prerequisites "$purpose"

# step TITLE COMMAND…: prints one progress line, as dev/steps.ts does, and the output on failure.
step() {
  title=$1
  shift
  log=.build/logs/$(echo "$title" | tr 'A-Z ' 'a-z-').log
  start=$(date +%s)
  result=ok output=''
  "$@" >"$log" 2>&1 </dev/null || result=FAILED output="$(cat "$log")
"
  # One write, because steps run concurrently.
  printf '%-8s%-24s%4d s\n%s' "$result" "$title" $(($(date +%s) - start)) "$output" >&2
  [ "$result" = ok ]
}

install_build_tools() {
  # One unreachable third-party repository fails the update, but need not fail the installation.
  apt-get update || true
  # shellcheck disable=SC2046
  DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
    -o DPkg::Lock::Timeout=120 $(missing_packages apt-get)
}

# Under an older Node, npm silently leaves out the native parts of Vite and Vitest.
npm_launcher() {
  version=$(machine_node_version)
  case $version in 20.*) minimum=20.19 ;; *) minimum=22.13 ;; esac
  at_least "$version" $minimum || echo 'npx --yes --package node@24 --package npm@11 --'
}

install_npm_packages() {
  # `npm ci` rejects a lock file that lacks the optional packages of other platforms. This command
  # installs the same locked versions.
  $(npm_launcher) npm install --no-save --no-audit --no-fund --include=dev --include=optional \
    --ignore-scripts=false || return
  node_modules/.bin/node --version
}

mkdir -p .build/logs
jobs=''
if [ "$purpose" != check ] && [ -z "$BUILD_UNAVAILABLE" ]; then
  if [ -n "$(missing_packages apt-get)" ]; then
    step 'build tools' install_build_tools &
    jobs="$jobs $!"
  fi
  if [ -z "$(installed_rust_version)" ]; then
    # Rustup installs the toolchain of rust-toolchain.toml on first use.
    step 'Rust toolchain' cargo --version &
    jobs="$jobs $!"
  fi
fi
status=0
if [ ! -x node_modules/.bin/node ] || [ ! -e node_modules/.package-lock.json ] ||
  [ -n "$(find package-lock.json -newer node_modules/.package-lock.json)" ]; then
  step 'npm packages' install_npm_packages || status=1
fi
for job in $jobs; do wait "$job" || status=1; done
[ $status = 0 ] || exit 1

# The PATH of a user other than root often lacks the folders of ip and sysctl.
PATH=$PWD/node_modules/.bin:$PATH:/usr/sbin:/sbin
exec node "$@"
