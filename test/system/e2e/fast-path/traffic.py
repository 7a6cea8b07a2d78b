"""Traffic for the tests of the overlay's fast path. Python provides the raw sockets that Node lacks.

Each line of the standard input is a JSON list of a function's name and its arguments. The result is
one line of JSON. A container is an object with `namespace`, `mac`, `gateway` (a MAC) and `addresses`
by IP version. The process stays on one CPU, so the kernel handles its packets in order.
"""
import contextlib, ctypes, json, os, random, socket, struct, sys, threading

os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
TIMEOUT_SECONDS = 20
TCP, UDP = 6, 17
FIN, SYN, RST, ACK = 1, 2, 4, 16
# The containers' own stacks must drop the ports from this one on, or they would answer.
FIRST_RAW_PORT = 61000
RAW_SERVER_PORT = 61999


def open_socket(namespace, *kind):
    with open(f'/run/netns/{namespace}') as file:
        assert ctypes.CDLL(None).setns(file.fileno(), 0) == 0
    result = socket.socket(*kind)
    result.settimeout(TIMEOUT_SECONDS)
    return result


# Generated packets

def checksum(data):
    total = sum(struct.unpack(f'!{(len(data) + 1) // 2}H', data + b'\0' * (len(data) % 2)))
    return struct.pack('!H', 0xffff - total % 0xffff)


def packed(address): return socket.inet_pton(socket.AF_INET6 if ':' in address else socket.AF_INET, address)


def mac(text): return bytes.fromhex(text.replace(':', ''))


def ipv4_header(source, destination, protocol, length, *, ttl=64, tos=0, fragment=0x4000, options=b''):
    start = struct.pack('!BBHHHBB', 0x45 + len(options) // 4, tos, 20 + len(options) + length, 7, fragment, ttl, protocol)
    return start + checksum(start + source + destination + options) + source + destination + options


def build_frame(p):
    source, destination = packed(p['source']), packed(p['destination'])
    if p['protocol'] == TCP:
        before, after = struct.pack('!HHIIBBH', *p['ports'], p['seq'], p['ack'], 0x50, p['flags'], 9999), b'\0\0' + p['payload']
    else:
        before, after = struct.pack('!HHH', *p['ports'], 8 + len(p['payload'])), p['payload']
    pseudo = source + destination + struct.pack('!HH', p['protocol'], len(before) + 2 + len(after))
    body = before + checksum(pseudo + before + after) + after
    if len(source) == 4:
        header = b'\x08\x00' + ipv4_header(source, destination, p['protocol'], len(body), ttl=p['ttl'], tos=p['tos'],
                                           fragment=p['fragment'], options=b'\1\1\1\1' * p['has_options'])
    else:
        protocol = p['protocol']
        if p['fragment'] & 0x3fff: body, protocol = struct.pack('!BBHI', protocol, 0, 1, p['ports'][0]) + body, 44
        if p['has_options']: body, protocol = bytes([protocol, 0, 1, 4, 0, 0, 0, 0]) + body, 60
        header = struct.pack('!HIHBB', 0x86dd, 6 << 28 | p['tos'] << 20, len(body), protocol, p['ttl']) + source + destination
    return mac(p['to_mac']) + mac(p['from_mac']) + p['tag'] + header + body + p['padding']


def build_tunnel_frame(t):
    vxlan = struct.pack('!II', t['vxlan_flags'], t['vni'] << 8) + t['inner']
    udp = struct.pack('!HHHH', 40000, 64000, 8 + len(vxlan), t['udp_checksum']) + vxlan
    header = bytearray(ipv4_header(packed(t['source']), packed(t['destination']), UDP, len(udp), tos=t['tos']))
    header[11] ^= t['checksum_error']
    return mac(t['to_mac']) + mac('02:00:00:00:00:99') + b'\x08\x00' + header + udp


PACKET_VARIANTS = {
    'plain': {},
    'TTL 1': {'ttl': 1},
    'TTL 2': {'ttl': 2},
    'TTL 3': {'ttl': 3},
    'ECN capable': {'tos': 0xba},
    'congestion mark': {'tos': 3},
    'large': {'payload': b'x' * 1350},
    'large, may be fragmented': {'payload': b'x' * 1350, 'fragment': 0},
    'first fragment': {'fragment': 0x2000},
    'IP options': {'has_options': True},
    'padded': {'padding': b'\0' * 9},
    'VLAN tag': {'tag': b'\x81\0\0\5'},
    'forged MAC': {'from_mac': '02:00:00:00:00:77'},
    'unknown next hop': {'to_mac': '02:00:00:00:00:78'},
    'sent by a neighbour': {'is_sent_by_neighbour': True},
}

TUNNEL_VARIANTS = {
    'tunnel: plain': {},
    'tunnel: from a machine that is not a node': {'source': '10.99.0.201'},
    'tunnel: to another address': {'destination': '10.99.0.202'},
    'tunnel: to another MAC': {'to_mac': '02:00:00:00:00:79'},
    'tunnel: another VNI': {'vni': 1025},
    'tunnel: no VNI flag': {'vxlan_flags': 0},
    'tunnel: wrong IP checksum': {'checksum_error': 1},
    'tunnel: wrong UDP checksum': {'udp_checksum': 1},
    'tunnel: congestion mark': {'tos': 3},
}


def summarize(frame):
    """Returns a test packet without the fields that a kernel chooses freely, and None for other packets."""
    is_ipv4 = frame[12:14] == b'\x08\x00'
    if not is_ipv4 and frame[12:14] != b'\x86\xdd': return None
    protocol, body = (frame[23], frame[14 + frame[14] % 16 * 4:]) if is_ipv4 else (frame[20], frame[54:])
    if protocol in (1, 58):
        return f'ICMP {body[:2].hex()} {body[4:8].hex()}' if body[0] in ((3, 11) if is_ipv4 else (1, 2, 3)) else None
    if protocol == UDP and body[2:4] == b'\xfa\x00':
        inner = summarize(body[16:])
        if inner is None or inner.startswith('ICMP'): return None
        return f'VXLAN {(frame[:18] + frame[20:24] + frame[26:40] + body[8:16]).hex()} {inner}'
    is_fragment = is_ipv4 and frame[21] != 0
    if protocol in (TCP, UDP) and not is_fragment and not FIRST_RAW_PORT <= int.from_bytes(body[:2], 'big') <= RAW_SERVER_PORT: return None
    if protocol == TCP and not is_fragment and body[13] & RST: return 'reset'
    return frame.hex() if protocol in (TCP, UDP, 44, 60) else None


def run_generated_packets(seed, containers, pairs, underlay):
    """Opens a flow for each pair, protocol and variant, sends the variant in it, and returns all arrivals."""
    choices = random.Random(seed)
    with contextlib.ExitStack() as sockets:
        def tap(namespace, link):
            result = sockets.enter_context(open_socket(namespace, socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)))
            result.bind((link, 3))
            result.setblocking(False)
            return result
        taps = {name: tap(each['namespace'], 'eth0') for name, each in containers.items()}
        taps['underlay'] = tap(underlay['namespace'], underlay['port'])
        echo = sockets.enter_context(open_socket(containers['near']['namespace'], socket.AF_INET, socket.SOCK_RAW, 1))

        def send(name, frame):
            """An echo request to the other host and back takes longer than the frame and any error for it."""
            taps[name].send(frame)
            echo.sendto(b'\x08\x00\xf7\xff\0\0\0\0', (containers['far']['addresses']['4'], 0))
            while echo.recv(9999)[20] != 0: pass
            arrivals = []
            for receiver, each in taps.items():
                with contextlib.suppress(BlockingIOError):
                    while True: arrivals.append((receiver, summarize(each.recv(9999))))
            return [f'{receiver}: {text}' for receiver, text in arrivals if text]

        results, port = {}, FIRST_RAW_PORT
        for client, server in pairs:
            is_remote = containers[client]['gateway'] != containers[server]['gateway']
            variants = {**PACKET_VARIANTS, **(TUNNEL_VARIANTS if is_remote else {})}
            for version, protocol, variant in [(v, p, name) for v in '46' for p in (TCP, UDP) for name in variants]:
                port += 1
                sequences = {client: choices.getrandbits(31), server: choices.getrandbits(31)}

                def packet(sender, flags, **changes):
                    receiver = server if sender == client else client
                    here, there = containers[sender], containers[receiver]
                    is_bridged = not is_remote and here['network'] == there['network']
                    return build_frame({
                        'source': here['addresses'][version], 'destination': there['addresses'][version],
                        'from_mac': here['mac'], 'to_mac': there['mac'] if is_bridged else here['gateway'],
                        'protocol': protocol, 'ports': (port, RAW_SERVER_PORT) if sender == client else (RAW_SERVER_PORT, port), 'flags': flags,
                        'seq': sequences[sender] + (not flags & SYN), 'ack': sequences[receiver] + 1, 'payload': b'',
                        'ttl': 64, 'tos': 0, 'fragment': 0x4000, 'has_options': False, 'tag': b'', 'padding': b'', **changes})

                arrivals = send(client, packet(client, SYN)) + send(server, packet(server, SYN | ACK))
                changes = {'payload': choices.randbytes(8 * choices.randrange(1, 100)), 'tos': choices.choice([0, 2, 0x28])}
                if variant in TUNNEL_VARIANTS:
                    inner = packet(client, ACK, **changes, from_mac=containers[client]['gateway'], to_mac=containers[server]['gateway'])
                    sender, frame = 'underlay', build_tunnel_frame({
                        **underlay['tunnel'], 'inner': inner, 'vni': 1024, 'vxlan_flags': 1 << 27, 'udp_checksum': 0,
                        'checksum_error': 0, 'tos': changes['tos'] & 3, **variants[variant]})
                else:
                    sender = 'neighbour' if 'is_sent_by_neighbour' in variants[variant] else client
                    frame = packet(client, ACK, **{**changes, **variants[variant]})
                results[f'{client} to {server}, IPv{version}, protocol {protocol}, {variant}'] = arrivals + ['then'] + send(sender, frame)
                send(client, packet(client, RST))
        return results


# Sockets

connections = {}


def connect(name, protocol, client, server, options):
    """Opens a connection. Options: `version`, `port`, `clientPort`, `timeout` in seconds, and `via`, an address and port to dial instead."""
    version = str(options.get('version', 4))
    kind = (socket.AF_INET if version == '4' else socket.AF_INET6, socket.SOCK_STREAM if protocol == 'tcp' else socket.SOCK_DGRAM)
    near, far = open_socket(client['namespace'], *kind), open_socket(server['namespace'], *kind)
    for each in near, far: each.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    far.bind((server['addresses'][version], options.get('port', 0)))
    near.bind(('', options.get('clientPort', 0)))
    if protocol == 'tcp': far.listen()
    near.settimeout(options.get('timeout', TIMEOUT_SECONDS))
    try: near.connect(tuple(options.get('via', far.getsockname())))
    except OSError:
        for each in near, far: each.close()
        raise
    if protocol == 'tcp':
        with far: connections[name] = near, far.accept()[0]
    else:
        near.send(b'hello')
        far.connect(far.recvfrom(99)[1])
        connections[name] = near, far


def exchange(name, count, size):
    """Sends random messages to the server and back, and compares them."""
    for _ in range(count):
        message = os.urandom(size)
        for sender, receiver in connections[name], connections[name][::-1]:
            writer = threading.Thread(target=sender.sendall, args=[message], daemon=True)
            writer.start()
            received = b''
            while len(received) < size and (chunk := receiver.recv(1 << 20)): received += chunk
            assert received == message
            writer.join()


def read_client_port(name):
    """Returns the client's port as the server sees it."""
    return connections[name][1].getpeername()[1]


def scan_ports(client, server, count):
    """Sends SYNs between many pairs of ports, which the server's container ignores."""
    with open_socket(client['namespace'], socket.AF_INET, socket.SOCK_RAW, TCP) as raw:
        for index in range(count):
            ports = 40000 + index // 1000, FIRST_RAW_PORT + index % 1000
            raw.sendto(struct.pack('!HHIIBBHI', *ports, index, 0, 0x50, SYN, 9999, 0), (server['addresses']['4'], 0))


def read_path_mtu(name):
    """Returns the path MTU that the client of a connection has learned."""
    IP_MTU, IPV6_MTU = 14, 24
    near = connections[name][0]
    return near.getsockopt(*((socket.IPPROTO_IP, IP_MTU) if near.family == socket.AF_INET else (socket.IPPROTO_IPV6, IPV6_MTU)))


def report_small_mtu(name, server, mtu):
    """Sends the ICMP error of a server that routes the connection's packets onto a narrow link."""
    TCP_REPAIR, TCP_REPAIR_QUEUE, TCP_QUEUE_SEQ, TCP_SEND_QUEUE = 19, 20, 21, 2
    near = connections[name][0]
    near.setsockopt(TCP, TCP_REPAIR, 1)
    near.setsockopt(TCP, TCP_REPAIR_QUEUE, TCP_SEND_QUEUE)
    sequence = near.getsockopt(TCP, TCP_QUEUE_SEQ, 4)[::-1]
    near.setsockopt(TCP, TCP_REPAIR, -1)
    (client, client_port, *_), (peer, peer_port, *_) = near.getsockname(), near.getpeername()
    segment = struct.pack('!HH', client_port, peer_port) + sequence + bytes(12)
    if near.family == socket.AF_INET:
        body = struct.pack('!I', mtu) + ipv4_header(packed(client), packed(peer), TCP, 1350) + segment
        protocol, message = 1, b'\3\4' + checksum(b'\3\4' + body) + body
    else:
        protocol, message = 58, struct.pack('!BxxxIIHBB', 2, mtu, 6 << 28, 1350, TCP, 64) + packed(client) + packed(peer) + segment
    with open_socket(server['namespace'], near.family, socket.SOCK_RAW, protocol) as raw: raw.sendto(message, (client, 0))


def send_until_error(name):
    near = connections[name][0]
    near.send(b'x')
    near.recv(1)


def send(name):
    """Sends one byte. On a UDP socket, this raises the ICMP error of an earlier datagram."""
    connections[name][0].send(b'x')


def close(name):
    near, far = connections.pop(name)
    far.close()
    if near.type == socket.SOCK_STREAM: assert near.recv(1) == b''
    near.close()


def forget(name):
    """Removes both TCP sockets without a FIN or a reset, as a crash would."""
    TCP_REPAIR = 19
    for each in connections.pop(name):
        each.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
        each.close()


for line in sys.stdin:
    function, *arguments = json.loads(line)
    try: print(json.dumps({'value': globals()[function](*arguments)}), flush=True)
    except Exception as error: print(json.dumps({'error': f'{function}: {error!r}'}), flush=True)
