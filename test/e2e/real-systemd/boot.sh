#!/bin/bash
# Boots systemd over a throw-away layer of this host's files, on its kernel: boot.sh PACKAGES CHECKOUT [DISK]
# Says `ready` once services can be started, and ends with its standard input.
# With DISK, an image of ext4, the layer is kept for the next boot, and the end is a loss of power.
set -eu
packages=$1 checkout=$2 disk=${3:-}
if [ -z "${GROUP:-}" ]; then
  group=$(findmnt --types cgroup2 --noheadings --first-only --output TARGET)/nsv-systemd-$$
  mkdir "$group"
  GROUP=$(basename "$group") unshare --mount --pid --fork --mount-proc "$0" "$@" </dev/null &
  cat >/dev/null
  # EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH: what is not on the disk by now is lost.
  status=0
  [ -z "$disk" ] || perl -e 'open(D, "<", shift) && ioctl(D, 0x8004587d, $flags = pack("L", 2)) or die $!' \
    "/proc/$!/root/run/nsv-layer" || status=1
  echo 1 >"$group/cgroup.kill"
  wait || true
  # Its other processes end a little later, and the last of them releases the disk.
  while grep -q 'populated 1' "$group/cgroup.events"; do sleep 0.02; done
  while [ -n "$disk" ] && [ -n "$(losetup --associated "$disk")" ]; do sleep 0.02; done
  find "$group" -depth -type d -exec rmdir {} \;
  exit $status
fi
mount --make-rprivate /
umount --recursive --lazy /sys/fs/cgroup # one tree, as systemd wants it
mount -t cgroup2 cgroup2 /sys/fs/cgroup
echo 0 >"/sys/fs/cgroup/$GROUP/cgroup.procs"
mount -t tmpfs run /run
mount -t bpf bpf /sys/fs/bpf
if [ -n "$disk" ]; then mount -o loop "$disk" /mnt; else mount -t tmpfs layer /mnt; fi
if [ ! -d /mnt/upper ]; then
  mkdir /mnt/upper /mnt/work /mnt/root
  cp -a "$packages/." /mnt/upper
  # No service of the real host is enabled here.
  mkdir -p /mnt/upper/etc/systemd/system/multi-user.target.wants
  for unit in /etc/systemd/system/multi-user.target.wants/*; do mknod "/mnt/upper$unit" c 0 0; done
  sync --file-system /mnt
fi
mount -t overlay -o lowerdir=/,upperdir=/mnt/upper,workdir=/mnt/work overlay /mnt/root
cat >/mnt/root/etc/systemd/system/ready.service <<'X'
[Unit]
Requires=basic.target dbus.socket
After=basic.target dbus.socket
[Service]
ExecStart=sh -c 'echo ready >/ready'
X
mkdir /run/nsv-layer
mount --bind /mnt /run/nsv-layer # a path that no disk of the real host has
mkfifo /run/ready
cat <>/run/ready & # never ends: the caller walks the processes as soon as it reads this
libraries=$packages/usr/lib/x86_64-linux-gnu
LD_LIBRARY_PATH=$libraries:$libraries/systemd exec "$packages/usr/bin/systemd-nspawn" --quiet \
  --directory=/mnt/root --register=no --keep-unit --private-network --capability=all --link-journal=no \
  --system-call-filter=bpf --bind=/sys/fs/bpf \
  --resolv-conf=off --timezone=off --bind-ro="$checkout" --bind=/run/ready:/ready --console=pipe --boot systemd.unit=ready.service
