"""The servers and clients of the migration test. Usage: load.py PLAN_JSON

One process serves all network namespaces, because a process each would overload an emulated CPU. No
request is retried. Each line on standard input names a method of Client, which all clients run between
two rounds of requests. After their next round, a JSON line reports the totals.
"""

import collections
import ctypes
import itertools
import json
import queue
import selectors
import socket
import struct
import sys
import threading
import time

PLAN = json.loads(sys.argv[1])
PORT, VIP_PORT = 7000, 80
# Even without navstar, IPVS breaks a direct connection to a backend's port if it has an entry with the
# same source port: it translates the replies. Overlay traffic therefore has its own port.
OVERLAY_PORT = 7001
TIMEOUT_SECONDS = 20
PAUSE_SECONDS = PLAN["pauseSeconds"]
TCP, UDP = socket.SOCK_STREAM, socket.SOCK_DGRAM
CLONE_NEWNET = 0x40000000

counts = collections.Counter()
failures = []
unreceived = set()


def enter(namespace):
    with open(f"/run/netns/{namespace}") as file:
        assert ctypes.CDLL(None).setns(file.fileno(), CLONE_NEWNET) == 0


def serve(selector):
    """Echoes every message, except the datagrams of one-way flows."""
    while True:
        for key, _events in selector.select():
            link = key.fileobj
            if key.data == "listener":
                selector.register(link.accept()[0], selectors.EVENT_READ)
            elif link.type == UDP:
                message, client = link.recvfrom(100)
                if message.startswith(b"one-way"):
                    unreceived.discard(message)
                else:
                    link.sendto(message, client)
            elif not echo(link):
                selector.unregister(link)
                link.close()


def echo(link):
    try:
        return link.send(link.recv(100)) > 0
    except ConnectionError:
        return False


def connect(kind, target, source_port=0):
    link = socket.socket(socket.AF_INET6 if ":" in target[0] else socket.AF_INET, kind)
    link.settimeout(TIMEOUT_SECONDS)
    if source_port:
        link.bind(("", source_port))
    link.connect(target)
    return link


def call(link):
    link.send(b"?")
    assert link.recv(100) == b"?", "closed"


def look_up(link):
    question = b"".join(bytes([len(label)]) + label.encode() for label in PLAN["name"].split("."))
    query = struct.pack("!6H", 1, 0x100, 1, 0, 0, 0) + question + b"\0\0\1\0\1"
    link.send(len(query).to_bytes(2, "big") + query if link.type == TCP else query)
    assert socket.inet_aton(PLAN["vips"][0]) in link.recv(512), "wrong answer"


def send_one_way(link):
    message = f"one-way {link.getsockname()} {time.monotonic()}".encode()
    unreceived.add(message)
    link.send(message)


class Client:
    def __init__(self, plan):
        self.namespace = plan["namespace"]
        self.commands = queue.Queue()
        vips = [(address, VIP_PORT) for address in PLAN["vips"] if plan["hasIpv6"] or ":" not in address]
        self.vip = vips[0]
        self.targets = [("vip", each) for each in vips] + [("overlay", (each, OVERLAY_PORT)) for each in plan["containers"]]
        self.resolvers = [(each, 53) for each in plan["resolvers"]]
        self.held = []

    def hold(self, label, kind, target, request=call, source_port=0):
        self.held.append((label, connect(kind, target, source_port), request))

    def close(self, labels=None):
        for entry in [each for each in self.held if labels is None or each[0] in labels]:
            self.held.remove(entry)
            entry[1].close()

    def report(self):
        pass

    def open(self):
        """Adds long-lived connections and flows."""
        for label, target in self.targets:
            self.hold(f"open tcp {label}", TCP, target)
            self.hold(f"open udp {label}", UDP, target)
        self.hold("one-way udp", UDP, self.vip, send_one_way)

    def open_dns(self):
        self.hold("open dns", TCP, self.resolvers[0], look_up)

    def close_dns(self):
        self.close(["open dns"])

    def reuse_ports(self):
        """Resets the connections of the previous call, and opens new ones from the same ports."""
        self.close(["reused port"])
        for port in range(5000, 5006):
            self.hold("reused port", TCP, self.vip, source_port=port)
            self.held[-1][1].setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    def close_reused(self):
        self.close(["reused port"])

    def attempt(self, label, detail, request):
        counts[label] += 1
        try:
            request()
            return True
        except (OSError, AssertionError) as error:
            failures.append(f"{time.strftime('%T')} {self.namespace}: {label} {detail}: {error!r}")
            return False

    def once(self, label, kind, target, request):
        def run():
            with connect(kind, target) as link:
                request(link)

        self.attempt(label, target, run)
        time.sleep(PAUSE_SECONDS)

    def run_round(self):
        for name, kind in (("tcp", TCP), ("udp", UDP)):
            for label, target in self.targets:
                self.once(f"{name} {label}", kind, target, call)
            for resolver in self.resolvers:
                self.once(f"{name} dns", kind, resolver, look_up)
        self.held = [each for each in self.held if self.attempt(each[0], each[1], lambda: each[2](each[1]))]

    def run(self):
        enter(self.namespace)
        while True:
            command = None if self.commands.empty() else self.commands.get()
            if command:
                self.attempt("command", command, getattr(self, command))
            self.run_round()
            if command:
                self.commands.task_done()


def main():
    selector = selectors.DefaultSelector()
    for namespace, port in itertools.product(PLAN["servers"], (PORT, OVERLAY_PORT)):
        enter(namespace)
        listener = socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)
        selector.register(listener, selectors.EVENT_READ, "listener")
        datagrams = socket.socket(socket.AF_INET6, UDP)
        datagrams.bind(("::", port))
        selector.register(datagrams, selectors.EVENT_READ)
    threading.Thread(target=serve, args=(selector,), daemon=True).start()
    clients = [Client(plan) for plan in PLAN["clients"]]
    for client in clients:
        threading.Thread(target=client.run, daemon=True).start()
    for line in sys.stdin:
        # A datagram that was sent before a whole round must have arrived after it.
        sent = set(unreceived)
        for client in clients:
            client.commands.put(line.strip())
        for client in clients:
            client.commands.join()
        lost = [f"lost {each.decode()}" for each in sent & unreceived]
        print(json.dumps({"counts": dict(counts), "failures": failures + lost[:10]}), flush=True)


main()
