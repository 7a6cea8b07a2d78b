"""A stand-in for dcos-net on one host. Usage: dcos_net.py NODE_IP CLUSTER_FILE ipvs|nat

It creates the kernel objects of dcos-net, holds its ports, answers DNS over UDP and TCP, and serves
/v1/vips, /v1/records and /v1/nodes. The cluster file replaces lashup and Mesos. Like dcos-net, it
deletes the IPVS destinations on a node whose dcos-net has stopped, unless a VIP has no others, and it
compares IPVS only with its own memory. docs/migrate-from-dcos.md lists what it does not cover.

The mode `nat` is for kernels without IPVS, ipset and dummy links. It uses DNAT and bridges instead.
"""

import json
import socket
import struct
import subprocess
import sys
import threading
import time

NODE, CLUSTER_FILE, MODE = sys.argv[1:]
LINK_KIND = "dummy" if MODE == "ipvs" else "bridge"
RESOLVERS = ["198.51.100.1", "198.51.100.2", "198.51.100.3", "fd01:d::c633:6401"]
GOSSIP_PORT = 62501
RECORD_TYPES = {1: "A", 28: "AAAA"}
# Only the stand-in resolves this name, which shows who answers.
MARKER = "stand-in.spartan"

cluster = {}
reachable = {NODE}


def family_of(address):
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def run_batch(command, lines):
    """Like dcos-net, ignores the errors for objects that exist already."""
    if lines:
        subprocess.run(command, input="\n".join(lines) + "\n", text=True, capture_output=True)


def start_thread(target, *args):
    threading.Thread(target=target, args=args, daemon=True).start()


def set_up_kernel():
    own = NODE.split(".")[3]
    ip = [f"link add {name} up type {LINK_KIND}" for name in ("minuteman", "spartan")]
    ip += [f"address add {address} dev spartan nodad" for address in RESOLVERS]
    ip += [
        f"link add vtep1024 address 70:b3:d5:80:00:0{own} mtu 1420 up type vxlan id 1024 dstport 64000 noudpcsum",
        f"address replace 44.128.0.{own}/20 dev vtep1024",
        f"address replace fd01:a::{own}/64 dev vtep1024",
        "rule add from 9.0.0.0/8 lookup 42 priority 32765",
    ]
    fdb = []
    for peer in set(cluster["nodes"]) - {NODE}:
        number = peer.split(".")[3]
        mac, vtep, vtep6 = f"70:b3:d5:80:00:0{number}", f"44.128.0.{number}", f"fd01:a::{number}"
        ip += [f"neighbour replace {each} lladdr {mac} dev vtep1024" for each in (vtep, vtep6)]
        ip += [
            f"route replace 9.0.{number}.0/24 via {vtep}",
            f"route replace fd01:b::{number}:0:0:0/80 via {vtep6}",
            f"route replace {peer} via {vtep} table 42",
        ]
        fdb.append(f"fdb replace {mac} dev vtep1024 dst {peer}")
    run_batch(["ip", "-force", "-batch", "-"], ip)
    run_batch(["bridge", "-batch", "-"], fdb)
    if MODE == "ipvs" and subprocess.run("ipset create dcos-l4lb hash:ip,port".split()).returncode == 0:
        skip = '-m set --match-set dcos-l4lb dst,dst -m comment --comment "Skip DC/OS L4LB traffic" -j RETURN'
        masquerade = "-m ipvs --ipvs --vdir ORIGINAL --vmethod MASQ -m comment --comment Minuteman-IPVS-IPTables-masquerade-rule -j MASQUERADE"
        rules = ["*nat", f"-I OUTPUT {skip}", f"-I PREROUTING {skip}", f"-I POSTROUTING {masquerade}", "COMMIT\n"]
        subprocess.run(["iptables-restore", "--noflush"], input="\n".join(rules), text=True, check=True)


def format_endpoint(address, port):
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def program_vips(programmed):
    """Updates IPVS and the routes. `programmed` maps each service to its destinations."""
    ipvs, nat, routes = [], [], []
    for vip in cluster["vips"]:
        for address in vip["addresses"]:
            service = f"--{vip['protocol']}-service {format_endpoint(address, vip['port'])}"
            backends = [each for each in vip["backend"] if family_of(each["ip"]) == family_of(address)]
            usable = [each for each in backends if each["node"] in reachable] or backends
            wanted = {format_endpoint(each["ip"], each["port"]) for each in usable}
            if service not in programmed:
                ipvs.append(f"-A {service} -s wlc")
                link = "lo" if ":" in address else "minuteman"
                routes.append(f"route replace local {address} dev {link} table local")
                routes += [f"route replace {address} dev minuteman"] if link == "lo" else []
            before = programmed.get(service, set())
            ipvs += [f"-a {service} -r {each} -m -w 1" for each in wanted - before]
            ipvs += [f"-d {service} -r {each}" for each in before - wanted]
            programmed[service] = wanted
            nat += build_dnat_rules(address, vip, sorted(wanted))
    if MODE == "ipvs":
        run_batch(["ipvsadm", "--restore"], ipvs)
    elif ipvs:
        subprocess.run(["nft", "-f", "-"], input=NAT_TABLE % "\n".join(nat), text=True, check=True)
    run_batch(["ip", "-force", "-batch", "-"], routes)


NAT_TABLE = """add table inet stand-in
flush table inet stand-in
table inet stand-in {
  set translated { type inet_service; flags dynamic; }
  chain services {
    %s
  }
  chain prerouting { type nat hook prerouting priority -100; jump services; }
  chain output { type nat hook output priority -100; jump services; }
  chain postrouting { type nat hook postrouting priority 100; meta nfproto ipv4 ct mark 1 masquerade; }
  chain record { type filter hook postrouting priority 0; ct mark 1 tcp sport 6000-6099 add @translated { tcp sport }; }
}
"""


def build_dnat_rules(address, vip, backends):
    """The connection mark 1 shows that the stand-in has translated a connection."""
    family = "ip6" if ":" in address else "ip"
    match = f"{family} daddr {address} {vip['protocol']} dport {vip['port']}"
    return [
        f"{match} numgen inc mod {len(backends) - index} 0 ct mark set 1 dnat {family} to {backend}"
        for index, backend in enumerate(backends)
    ]


def watch_peer(peer):
    while True:
        try:
            with socket.create_connection((peer, GOSSIP_PORT), timeout=10) as link:
                if link.recv(6) == b"lashup":
                    reachable.add(peer)
                    link.settimeout(None)
                    link.recv(1)
        except OSError:
            pass  # The peer is down, or navstar has taken its port.
        reachable.discard(peer)
        time.sleep(1)


def greet_peer(link):
    link.sendall(b"lashup")
    link.recv(1)


def answer_query(query):
    labels, at = [], 12
    while query[at]:
        labels.append(query[at + 1 : at + 1 + query[at]].decode().lower())
        at += 1 + query[at]
    code = int.from_bytes(query[at + 1 : at + 3], "big")
    records = cluster["records"] + [{"name": MARKER, "rtype": "A", "host": "127.0.0.1"}]
    named = [each for each in records if each["name"] == ".".join(labels)]
    hosts = [each["host"] for each in named if each["rtype"] == RECORD_TYPES.get(code)]
    response = query[:2] + struct.pack("!5H", 0x8580 if named else 0x8583, 1, len(hosts), 0, 0) + query[12 : at + 5]
    for host in hosts:
        data = socket.inet_pton(family_of(host), host)
        response += struct.pack("!HHHIH", 0xC00C, code, 1, 5, len(data)) + data
    return response


def answer_datagrams(server):
    while True:
        query, client = server.recvfrom(4096)
        server.sendto(answer_query(query), client)


def answer_stream(link):
    while length := link.recv(2, socket.MSG_WAITALL):
        response = answer_query(link.recv(int.from_bytes(length, "big"), socket.MSG_WAITALL))
        link.sendall(len(response).to_bytes(2, "big") + response)


def answer_request(link):
    documents = {
        b"/v1/vips": [
            {
                "vip": f"{vip['host']}:{vip['port']}",
                "protocol": vip["protocol"],
                "backend": [{"ip": each["ip"], "port": each["port"]} for each in vip["backend"]],
            }
            for vip in cluster["vips"]
        ],
        b"/v1/records": cluster["records"],
        b"/v1/nodes": [{"private_ip": node, "public_ips": []} for node in cluster["nodes"]],
    }
    _method, path, _rest = link.recv(65536).split(b" ", 2)
    status, body = ("200 OK", json.dumps(documents[path])) if path in documents else ("404 Not Found", "")
    link.sendall(f"HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())


def listen(address, port, handle):
    server = socket.create_server((address, port), family=family_of(address))

    def serve(link):
        with link:
            try:
                handle(link)
            except ConnectionError:
                pass

    def accept():
        while True:
            start_thread(serve, server.accept()[0])

    start_thread(accept)


def read_cluster():
    with open(CLUSTER_FILE) as file:
        cluster.update(json.load(file))


def main():
    read_cluster()
    set_up_kernel()
    for address in RESOLVERS + ([NODE, "127.0.0.1"] if NODE == cluster["master"] else []):
        listen(address, 53, answer_stream)
        server = socket.socket(family_of(address), socket.SOCK_DGRAM)
        server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.bind((address, 53))
        start_thread(answer_datagrams, server)
    listen("0.0.0.0", GOSSIP_PORT, greet_peer)
    listen("127.0.0.1", 62080, answer_request)
    for peer in set(cluster["nodes"]) - {NODE}:
        start_thread(watch_peer, peer)
    programmed = {}
    program_vips(programmed)
    print("ready", flush=True)
    while True:
        time.sleep(0.5)
        read_cluster()
        program_vips(programmed)


main()
