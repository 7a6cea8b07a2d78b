# shellcheck shell=sh
# Checks what the npm scripts need from the machine, before they change anything. All problems are
# reported together, each with a command that fixes it. Sourced by bootstrap.sh, which may run
# before any usable Node exists.

RUST_VERSION=$(sed -n 's/^channel = "\(.*\)"$/\1/p' rust-toolchain.toml)

# A program or header that the build, the demo or `npm test` needs, then its package for apt-get, dnf and pacman.
BUILD_TOOLS='
clang              clang           clang           clang
cc                 gcc             gcc             gcc
stdio.h            libc6-dev       glibc-devel     glibc
linux/bpf.h        linux-libc-dev  kernel-headers  linux-api-headers
bpf/bpf_helpers.h  libbpf-dev      libbpf-devel    libbpf
ip                 iproute2        iproute         iproute2
sysctl             procps          procps-ng       procps-ng
nft                nftables        nftables        nftables
nsenter            util-linux      util-linux      util-linux
curl               curl            curl            curl
dig                bind9-dnsutils  bind-utils      bind
openssl            openssl         openssl         openssl
python3            python3         python3         python
'

has_program() { PATH=$PATH:/usr/sbin:/sbin command -v "$1" >/dev/null; }

# missing_packages apt-get|dnf|pacman|none: prints the missing packages, or with `none` the files.
missing_packages() {
  echo "$BUILD_TOOLS" | while read -r file debian fedora arch; do
    case $file in
      '') continue ;;
      *.h) [ ! -e "/usr/include/$file" ] || continue ;;
      *) ! has_program "$file" || continue ;;
    esac
    case $1 in
      apt-get) printf ' %s' "$debian" ;;
      dnf) printf ' %s' "$fedora" ;;
      pacman) printf ' %s' "$arch" ;;
      *) printf ' %s' "$file" ;;
    esac
  done
}

# at_least VERSION MINIMUM
at_least() { [ "$(printf '%s\n' "$1" "$2" | sort -t. -k1,1n -k2,2n -k3,3n | head -n 1)" = "$2" ]; }

# Prints the older version of cargo and rustc, or nothing if either does not run.
installed_rust_version() {
  cargo_version=$(RUSTUP_AUTO_INSTALL=0 cargo --version 2>/dev/null | cut -d' ' -f2)
  rustc_version=$(RUSTUP_AUTO_INSTALL=0 rustc --version 2>/dev/null | cut -d' ' -f2)
  if at_least "$cargo_version" "$rustc_version"; then echo "$rustc_version"; else echo "$cargo_version"; fi
}

# report CODE CAUSE COMMAND
report() { printf '%s: %s\n  fix: %s\n' "$1" "$2" "$3"; }

check_linux() {
  [ "$(uname -s)" = Linux ] || report LINUX_REQUIRED \
    "navstar programs the Linux kernel, and this system is $(uname -s). Use a virtual machine, for example with Lima." \
    'limactl start --name navstar template://debian-12 && limactl shell navstar'
}

# Plain sudo resets PATH and HOME, and then finds neither the user's Node nor their Rust.
# shellcheck disable=SC2016
ROOT_SHELL='sudo env "PATH=$PATH" "HOME=$HOME" bash'

check_root() {
  [ "$(id -u)" = 0 ] || report ROOT_REQUIRED \
    'this command creates network namespaces. Repeat it in a root shell that keeps your Node and Rust.' "$ROOT_SHELL"
}

check_privileges() {
  [ "$(id -u)" = 0 ] && has_program unshare || return 0
  unshare --net --mount mount -t bpf bpf /sys/fs/bpf 2>/dev/null || report PRIVILEGES_MISSING \
    'root cannot create namespaces or mount the BPF file system here. Use a privileged container, or npm run check for the tests that need none.' \
    "$(debian_container)"
  findmnt --types cgroup2 >/dev/null || report CGROUP2_MISSING 'the test hosts need cgroup v2, which is not mounted.' \
    'mkdir -p /run/cgroup2 && mount -t cgroup2 cgroup2 /run/cgroup2'
}

check_checkout() {
  for folder in . .build .build/logs node_modules target; do
    if [ -e $folder ] && [ ! -w $folder ]; then
      report CHECKOUT_READ_ONLY "this user cannot write to $PWD/$folder." "sudo chown -R $(id -u) '$PWD'"
      return
    fi
  done
}

# npm puts the project's own Node first on the PATH, so ask the one that runs npm.
machine_node_version() { "${npm_node_execpath:-node}" --version 2>/dev/null | tr -d v; }

check_node() {
  version=$(machine_node_version)
  at_least "$version" 18 || report NODE_TOO_OLD \
    "Node 18 or later is required, and this is ${version:-missing}. Repeat the command in a shell that has one." \
    'npx --yes --package node@24 --package npm@11 -- bash'
}

check_rust() {
  version=$(installed_rust_version)
  at_least "$version" "$RUST_VERSION" && return
  rustup_home=${CARGO_HOME:-${HOME:-/root}/.cargo}
  install="rustup toolchain install $RUST_VERSION --profile minimal --component rustfmt,clippy"
  if [ -n "$version" ]; then found="$(command -v rustc) is $version"; else found='it is not installed'; fi
  if has_program rustup && cmp -s "$(command -v rustup)" "$(command -v cargo)"; then
    # This cargo is rustup's proxy, which installs a missing toolchain unless that is disabled.
    [ -z "$version" ] && [ "${RUSTUP_AUTO_INSTALL:-1}" != 0 ] && return
    fix="$install${RUSTUP_TOOLCHAIN:+ && unset RUSTUP_TOOLCHAIN}"
  elif [ -x "$rustup_home/bin/rustup" ]; then
    [ -n "$version" ] || found='cargo is not on the PATH'
    fix="export PATH=\"$rustup_home/bin:\$PATH\" && $install"
  elif [ -n "${SUDO_USER:-}" ] && [ -x "$(getent passwd "$SUDO_USER" | cut -d: -f6)/.cargo/bin/rustup" ]; then
    found="sudo hides the rustup of $SUDO_USER. Repeat the command in this root shell"
    fix=$ROOT_SHELL
  else
    fix="curl --proto '=https' -sSf https://sh.rustup.rs | sh -s -- -y --profile minimal --default-toolchain $RUST_VERSION && export PATH=\"$rustup_home/bin:\$PATH\""
    has_program curl || ! has_program apt-get || fix="${sudo}apt-get update && ${sudo}apt-get install --yes curl && $fix"
  fi
  report RUST_TOO_OLD "Rust $RUST_VERSION or later is required, and $found." "$fix"
}

# Root on a system with apt needs no fix: bootstrap.sh installs the packages.
check_build_tools() {
  files=$(missing_packages none)
  [ -n "$files" ] || return 0
  if has_program apt-get; then
    [ -n "$sudo" ] || return 0
    fix="sudo apt-get update && sudo apt-get install --no-install-recommends$(missing_packages apt-get)"
  elif has_program dnf; then
    fix="${sudo}dnf install$(missing_packages dnf)"
  elif has_program pacman; then
    fix="${sudo}pacman -S --needed$(missing_packages pacman)"
  else
    report PACKAGE_MANAGER_UNSUPPORTED \
      "none of apt-get, dnf and pacman was found. Install$files by hand, or use Debian 12." "$(debian_container)"
    return
  fi
  report BUILD_TOOLS_MISSING "these programs and headers are missing:$files." "$fix"
}

check_apt() {
  has_program apt-get || report PACKAGE_MANAGER_UNSUPPORTED \
    'this command installs its tools with apt-get, which was not found. Use Debian 12.' "$(debian_container)"
}

debian_container() {
  echo "docker run --rm -it --privileged --cgroupns host -v '$PWD:/navstar' -w /navstar node:24-bookworm bash"
}

# check_prerequisites PURPOSE: exits with 1 after it reported the problems.
check_prerequisites() {
  sudo='sudo '
  [ "$(id -u)" != 0 ] || sudo=''
  problems=$(
    check_linux
    case $1 in demo | system) check_root ;; esac
    case $1 in demo | system | test) check_privileges ;; esac
    check_checkout
    check_node
    [ "$1" != system ] || check_apt
  )
  build_problems=''
  [ "$1" = check ] || build_problems=$(check_rust; check_build_tools)
  [ -n "$problems$build_problems" ] || return 0
  printf '%s\n' "$problems" "$build_problems" | grep . >&2
  if [ -n "$problems" ] || [ "$1" != test ] || [ "$(id -u)" = 0 ]; then exit 1; fi
  # shellcheck disable=SC2034
  BUILD_UNAVAILABLE=$(echo "$build_problems" | sed -n 's/^\([A-Z_]*\): .*/\1/p' | xargs)
}
