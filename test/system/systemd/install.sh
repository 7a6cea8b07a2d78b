#!/bin/sh
# Builds the root file system of the systemd test hosts: install.sh FOLDER
#
# It is a new installation of this machine's distribution release, so it can run the checkout's
# executables. It contains the packages below, and none of the machine's files or services.
set -eu
source=$(cd "$(dirname "$0")" && pwd)
root=$1
packages='systemd systemd-container systemd-resolved dbus network-manager isc-dhcp-client dnsmasq-base
  iproute2 nftables bpftool procps curl openssl bind9-dnsutils man-db zsh fish docker.io iptables busybox-static'

# The machine's mirrors of its own distribution, and the settings that apt needs to reach them.
. /etc/os-release
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
# shellcheck disable=SC2016
apt-get indextargets --format 'deb $(REPO_URI) $(RELEASE) $(COMPONENT)' 'Created-By: Packages' \
  "Origin: ${NAME%% *}" | sort -u >"$work/sources.list"
apt-config dump | grep -E '^Acquire::(https?::|Check-).*"[^"]' >"$work/apt.conf" || true

# The mounts that mmdebstrap makes end with the mount namespace, even if it is killed.
unshare --mount mmdebstrap --mode=root --variant=essential --format=directory --include="$packages" \
  --aptopt="$work/apt.conf" --dpkgopt=force-unsafe-io "$VERSION_CODENAME" "$root" "$work/sources.list"

# A test starts the services that it needs.
rm -r "$root"/etc/systemd/system/*
mkdir "$root/etc/systemd/system/multi-user.target.wants"
# mmdebstrap copies these from the machine.
rm -f "$root/etc/resolv.conf"
echo 'nameserver 192.0.2.53' >"$root/etc/resolv.conf"
echo test-host >"$root/etc/hostname"
printf '127.0.0.1 localhost test-host\n::1 localhost\n' >"$root/etc/hosts"

# The same resolver client for both C libraries.
gcc -O1 -o "$root/usr/bin/ask-glibc" "$source/ask.c"
musl-gcc -O1 -static -o "$root/usr/bin/ask-musl" "$source/ask.c"
