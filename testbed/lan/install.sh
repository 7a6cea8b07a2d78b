#!/bin/sh
# Builds the files of the installed test hosts: install.sh FOLDER
#
#   FOLDER/root    Debian 13 with systemd, Docker, Compose, ufw and firewalld; no service is enabled
#   FOLDER/docker  Docker's data directory, with the images postgres, redis, nginx and busybox
#   FOLDER/layer   the one layer of those images, which all hosts share
#
# Everything comes from the machine's Debian mirror, so no image registry is needed.
set -eu
source=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$1/scratch"
cd "$1"
host_packages='systemd systemd-container systemd-resolved dbus network-manager isc-dhcp-client dnsmasq-base ufw firewalld
  iproute2 iputils-ping nftables iptables bpftool procps curl openssl bind9-dnsutils man-db zsh fish busybox-static runc tini haproxy
  tcpdump libsvn1 libsasl2-modules'
image_packages='base-files busybox-static postgresql-17 redis-server nginx curl wrk'

# shellcheck disable=SC2016
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
apt-config dump | grep -E '^Acquire::(https?::|Check-).*"[^"]' >scratch/apt.conf || true

# The mounts that mmdebstrap makes end with the mount namespace, even if it is killed.
bootstrap() {
  unshare --mount mmdebstrap --mode=root --format=directory --aptopt="$PWD/scratch/apt.conf" "$@" "deb $mirror trixie main"
}

# Debian 13 has Docker 26, and version 28 changed the firewall rules.
download_docker() (
  mkdir -p scratch/apt/lists/partial
  cd scratch/apt
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg target=Packages] $mirror forky main" >sources.list
  set -- --quiet -o APT::Sandbox::User=root -o Dir::Etc::SourceList="$PWD/sources.list" \
    -o Dir::Etc::SourceParts=/dev/null -o Dir::State::Lists="$PWD/lists" -o Dir::Cache="$PWD"
  apt-get "$@" update
  apt-get "$@" download docker.io docker-cli docker-compose containerd
  for package in *.deb; do dpkg-deb --fsys-tarfile "$package" >"$package.tar"; done
)

build_image() (
  bootstrap --variant=extract --include="$image_packages" trixie scratch/image
  cd scratch/image
  # PostgreSQL's JIT compiler and Debian's wrapper scripts are most of the size.
  rm -rf dev/* usr/share/doc usr/share/locale usr/share/man usr/share/i18n usr/share/perl* var/cache/apt \
    usr/lib/*/perl* usr/lib/*/libLLVM* usr/lib/*/libz3* usr/lib/postgresql/*/lib/bitcode usr/lib/postgresql/*/lib/llvmjit*
  for program in usr/lib/postgresql/*/bin/*; do ln -sf "/$program" usr/bin; done
  chroot . /usr/bin/busybox --install -s /usr/bin
  printf 'root:x:0:0::/:/bin/sh\npostgres:x:999:999::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n' >etc/passwd
  printf 'root:x:0:\npostgres:x:999:\nnogroup:x:65534:\n' >etc/group
  install -d -o 999 -m 700 data var/run/postgresql
  cat >usr/bin/start-postgres <<'X'
#!/bin/sh -e
if [ ! -e /data/PG_VERSION ]; then
  initdb --no-sync --auth=trust /data
  echo "host all all all ${POSTGRES_HOST_AUTH_METHOD:?}" >>/data/pg_hba.conf
fi
exec postgres -D /data -c 'listen_addresses=*'
X
  chmod +x usr/bin/start-postgres
  cat >etc/nginx/nginx.conf <<'X'
daemon off;
user root;
events {}
http { access_log off; server { listen [::]:80 ipv6only=off; return 200 "$hostname\n"; } }
X
  # The same resolver client for both C libraries.
  gcc -O1 -o usr/bin/ask-glibc "$source/ask.c"
  musl-gcc -O1 -static -o usr/bin/ask-musl "$source/ask.c"
)

(download_docker; build_image) &
bootstrap --variant=essential --include="$host_packages" --dpkgopt=force-unsafe-io \
  --dpkgopt='path-exclude=/usr/share/locale/*' trixie root
wait $!
for archive in scratch/apt/*.tar; do tar -x --keep-directory-symlink -C root -f "$archive"; done
echo 'g docker -' | chroot root systemd-sysusers -
cp scratch/image/usr/bin/ask-* root/usr/bin

# A test starts the services that it needs.
rm -r root/etc/systemd/system/*
mkdir root/etc/systemd/system/multi-user.target.wants
# mmdebstrap copies these from the machine. Each host generates its machine ID when it first boots.
rm -f root/etc/resolv.conf root/var/lib/dbus/machine-id
: >root/etc/machine-id
echo 'nameserver 192.0.2.53' >root/etc/resolv.conf
echo test-host >root/etc/hostname
printf '127.0.0.1 localhost test-host\n::1 localhost\n' >root/etc/hosts
mkdir -p root/etc/docker
echo '{"storage-driver": "overlay2"}' >root/etc/docker/daemon.json

# Docker imports an empty layer, which is then replaced by a link to the files. A host thus gets its
# images without copying them. The daemon ends with the PID namespace.
mkdir docker
unshare --mount --net --pid --fork sh -e <<'X'
mount --bind root root
for path in dev sys; do mount --rbind /$path root/$path; done
mount -t proc proc root/proc
mount -t tmpfs run root/run
mkdir root/run/data
chroot root dockerd --data-root=/run/data --bridge=none --iptables=false --ip6tables=false --log-level=error &
until chroot root docker version >/dev/null 2>&1; do kill -0 $!; sleep 0.1; done
import() { name=$1; shift; tar -c --files-from=/dev/null | chroot root docker import "$@" - "$name"; }
import busybox -c 'CMD ["sh"]'
import postgres -c 'CMD ["start-postgres"]' -c 'EXPOSE 5432' -c 'STOPSIGNAL SIGINT' -c 'USER postgres'
import redis -c 'CMD ["redis-server", "--protected-mode", "no"]' -c 'EXPOSE 6379'
import nginx -c 'CMD ["nginx"]' -c 'EXPOSE 80' -c 'STOPSIGNAL SIGQUIT'
cp -a root/run/data/image root/run/data/overlay2 docker
X
for diff in docker/overlay2/*/diff; do rmdir "$diff" && ln -s /var/lib/image-layer "$diff"; done
mv scratch/image layer
rm -r scratch
