#!/bin/sh
# Downloads one release of navstar, verifies it, and installs it or upgrades to it.
#
#   --from URL|DIRECTORY   a mirror or a copy of the release's files
#   --format deb|rpm|tar   default: the format of this host's package manager
#   --download DIRECTORY   only stores the verified package there; this does not need root
#
# The key below must have signed SHA256SUMS, and SHA256SUMS must list the package with its checksum.
# The package's name contains the version, so a mirror cannot substitute an older release either.
# `packaging/release` fills in the three values.
set -eu
version='@VERSION@'
from='@URL@'
public_key='@KEY@'

fail() { echo "navstar: $*" >&2; exit 1; }
has() { command -v "$1" >/dev/null; }
usage() { echo 'usage: install.sh [--from URL|DIRECTORY] [--format deb|rpm|tar] [--download DIRECTORY]' >&2; exit 64; }

# Copies a file into the private directory, where no other user can change it after the verification.
fetch() {
  case $from in
    *://*) curl --fail --silent --show-error --location --connect-timeout 30 --output "$work/$1" "$from/$1" ;;
    *) cat "$from/$1" >"$work/$1" ;;
  esac || fail "cannot get $1 from $from; nothing was installed"
}

# A host that has a package keeps its format, even if it has both package managers.
default_format() {
  if has rpm && rpm --quiet --query navstar 2>/dev/null; then echo rpm
  elif has dpkg && [ -f /etc/debian_version ]; then echo deb
  elif has rpm; then echo rpm
  else echo tar
  fi
}

package_name() {
  machine=$(uname -m)
  case $machine in
    x86_64) debian=amd64 ;;
    aarch64) debian=arm64 ;;
    *) fail "there is no package for the processor $machine" ;;
  esac
  case $format in
    deb) echo "navstar_${version}_$debian.deb" ;;
    rpm) echo "navstar-$version-1.$machine.rpm" ;;
    tar) echo "navstar-$version-$machine.tar.xz" ;;
    *) usage ;;
  esac
}

fetch_verified() {
  printf '%s\n' '-----BEGIN PUBLIC KEY-----' "$public_key" '-----END PUBLIC KEY-----' | fold -w 64 >"$work/key.pem"
  fetch SHA256SUMS
  fetch SHA256SUMS.sig
  openssl dgst -sha256 -verify "$work/key.pem" -signature "$work/SHA256SUMS.sig" "$work/SHA256SUMS" >/dev/null 2>&1 ||
    fail "SHA256SUMS from $from is not signed by the release key; nothing was installed"
  expected=$(awk -v name="$1" '$2 == name' "$work/SHA256SUMS")
  [ -n "$expected" ] || fail "SHA256SUMS from $from does not list $1; nothing was installed"
  fetch "$1"
  [ "$(cd "$work" && sha256sum "$1")" = "$expected" ] ||
    fail "$1 from $from does not match its signed checksum; nothing was installed"
}

install_package() {
  case $format in
    deb) dpkg --install "$1" ;;
    rpm) rpm --upgrade --replacepkgs --oldpackage "$1" ;;
    tar) tar -xf "$1" -C "$work" || fail 'cannot unpack the tarball, which needs tar and xz; nothing was installed'
      "${1%.tar.xz}/install" ;;
  esac
  # rpm only warns if the new version fails its trial.
  [ "$(/usr/bin/navstar --version)" = "$version" ] || fail "$version was not installed; see the messages above"
}

main() {
  format=$(default_format) download=''
  while [ $# -gt 0 ]; do
    [ -n "${2:-}" ] || usage
    case $1 in --from) from=$2 ;; --format) format=$2 ;; --download) download=$2 ;; *) usage ;; esac
    shift 2
  done
  case $version in @*) fail 'this is the template; use the install.sh of a release' ;; esac
  has openssl || fail 'the verification needs openssl; install it with apt or dnf'
  [ -n "$download" ] || [ "$(id -u)" = 0 ] || fail 'this needs root'
  package=$(package_name)
  # The tarball's programs run from here, and hardened hosts mount /tmp with noexec.
  if [ "$format" = tar ] && [ -z "$download" ]; then work=$(mktemp -d /opt/navstar-download.XXXXXX); else work=$(mktemp -d); fi
  trap 'rm -rf "$work"' EXIT
  trap 'exit 1' INT TERM
  trap '' HUP # a lost ssh connection must not remove the files of a running installation
  fetch_verified "$package"
  echo "navstar: verified $package"
  if [ -n "$download" ]; then mkdir -p "$download" && mv "$work/$package" "$download/"; else install_package "$work/$package"; fi
}

# This comes last, so that a truncated download of this script does nothing.
{ main "$@"; }
