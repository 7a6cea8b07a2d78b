#!/bin/bash
# Boots systemd on this machine's kernel, in a throw-away layer over the FILES of install.sh: boot.sh FILES CHECKOUT [DISK]
# Prints `ready` once services can be started. Exits with 0 when its standard input closes, and
# with 1 if the host stops before that.
# With DISK, an ext4 image, the layer is kept for the next boot and the shutdown is a power loss.
set -eu
files=$1 root=$1/root checkout=$2 disk=${3:-}
if [ -z "${GROUP:-}" ]; then
  group=$(findmnt --types cgroup2 --noheadings --first-only --output TARGET)/nsv-systemd-$$
  mkdir "$group"
  trap : INT TERM HUP PIPE # the clean-up below must also run after Ctrl-C
  cat <&0 >/dev/null &
  input=$!
  GROUP=$(basename "$group") unshare --mount --pid --fork --kill-child --mount-proc "$0" "$@" </dev/null &
  host=$!
  wait -n || true
  status=0
  if kill "$input" 2>/dev/null; then
    echo 'the host stopped by itself' >&2 || true
    status=1
  elif [ -n "$disk" ]; then
    # EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH: data that is not on the disk yet is lost.
    perl -e 'open(D, "<", shift) && ioctl(D, 0x8004587d, $flags = pack("L", 2)) or die $!' \
      "/proc/$host/root/run/nsv-layer" || status=1
  fi
  echo 1 >"$group/cgroup.kill"
  wait || true
  # The host's other processes exit a little later, and the last of them releases the disk.
  while grep -q 'populated 1' "$group/cgroup.events"; do sleep 0.02; done
  while [ -n "$disk" ] && [ -n "$(losetup --associated "$disk")" ]; do sleep 0.02; done
  find "$group" -depth -type d -exec rmdir {} \;
  exit $status
fi
mount --make-rprivate /
umount --recursive --lazy /sys/fs/cgroup # systemd expects the unified hierarchy alone
mount -t cgroup2 cgroup2 /sys/fs/cgroup
echo 0 >"/sys/fs/cgroup/$GROUP/cgroup.procs"
mount -t tmpfs run /run
mount -t bpf bpf /sys/fs/bpf
layer=/run/nsv-layer
mkdir $layer
# The machine itself never loses power, so the image need not be flushed.
if [ -n "$disk" ]; then mount -o loop,nobarrier,noinit_itable "$disk" $layer; else mount -t tmpfs layer $layer; fi
mkdir -p $layer/upper $layer/work $layer/root
[ -d $layer/docker ] || cp -a "$files/docker" $layer
sync --file-system $layer
mount -t overlay -o "lowerdir=$root,upperdir=$layer/upper,workdir=$layer/work" overlay $layer/root
cat >$layer/root/etc/systemd/system/ready.service <<'X'
[Unit]
Requires=basic.target dbus.socket
After=basic.target dbus.socket
[Service]
ExecStart=sh -c 'echo ready >/ready'
X
mkfifo /run/ready
cat <>/run/ready & # never exits, so the process tree is stable when the caller searches it
# The machine need not have systemd-nspawn or its libraries: both come from FILES.
libraries=$root/usr/lib/$(uname -m)-linux-gnu
exec "$libraries"/ld-linux-*.so.* --library-path "$libraries:$libraries/systemd" "$root/usr/bin/systemd-nspawn" \
  --quiet --directory=$layer/root --register=no --keep-unit --private-network --capability=all --link-journal=no \
  --settings=no --system-call-filter='bpf add_key keyctl pidfd_getfd' --bind=/sys/fs/bpf \
  --bind=$layer/docker:/var/lib/docker --bind-ro="$files/layer:/var/lib/image-layer" \
  --resolv-conf=off --timezone=off --bind-ro="$checkout" --bind=/run/ready:/ready --console=pipe \
  --boot systemd.unit=multi-user.target systemd.wants=ready.service systemd.mask=console-getty.service
