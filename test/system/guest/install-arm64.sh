#!/bin/sh
# Unpacks Debian 13 for arm64, with systemd and a kernel, into FOLDER/root: install-arm64.sh FOLDER
# No program of the guest runs, so the machine needs no binfmt_misc.
set -eu
mkdir -p "$1"
cd "$1"
packages='base-files dash bash coreutils findutils grep sed mawk tar diffutils dpkg libc-bin libstdc++6 util-linux mount kmod
  systemd iproute2 curl busybox-static linux-image-cloud-arm64'
# shellcheck disable=SC2016
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
apt-config dump | grep -E '^Acquire::(https?::|Check-).*"[^"]' >apt.conf || true
mmdebstrap --mode=root --format=directory --variant=extract --architectures=arm64 --aptopt="$PWD/apt.conf" \
  --include="$packages" trixie root "deb $mirror trixie main"
mv root/boot/vmlinuz-* vmlinuz
depmod --basedir root "$(ls root/lib/modules)"
ln -s mawk root/usr/bin/awk
echo 'hosts: files dns' >root/etc/nsswitch.conf
echo 'nameserver 192.0.2.53' >root/etc/resolv.conf
