#!/bin/sh
# Runs in the arm64 guest: installs the package, and calls a container's VIP by name on each dataplane.
set -eux
export PATH=/usr/sbin:/usr/bin
ip link add eth0 type veth peer name switch
ip address add 10.99.0.1/24 dev eth0
for link in eth0 switch; do ip link set $link up; done
ip route add default via 10.99.0.254
# dpkg's database does not list the unpacked packages.
dpkg --force-depends --install /navstar.deb
navstar init --yes

attach() {
  ip netns add "$1"
  echo '{"cniVersion":"1.0.0","name":"navstar","type":"navstar-cni"}' | CNI_COMMAND=ADD CNI_CONTAINERID="$1" \
    CNI_NETNS="/run/netns/$1" CNI_IFNAME=eth0 CNI_PATH=/ /opt/navstar/current/bin/navstar-cni
}
attach client
address=$(attach server | grep -oP '"address": ?"\K[0-9.]+(?=/)')
uname -m >/index.html
nsenter --net=/run/netns/server busybox httpd -h /
echo "services: [{name: web, port: 80, backends: [$address:80]}]" >/etc/navstar/services.yaml
timeout 60 navstar services wait web

for dataplane in ebpf nftables ipvs; do
  sed -i -e "1i dataplane: $dataplane" -e '/^dataplane:/d' /etc/navstar/config.yaml
  systemctl restart navstar
  # The guest has no upstream name server, which the other rows report.
  navstar status | grep "$dataplane: in sync"
  echo "result: $dataplane $(curl -sSm5 web) $(nsenter --net=/run/netns/client curl -sSm5 web)"
done
