"""The servers and clients of the incidents. They are in Python because it starts faster than Node.

server ADDRESS PORT MODE            tcp sends 20 kB, udp echoes, stuck never accepts, dns answers NXDOMAIN
client HOST PORT tcp|udp            starts five requests per second, and prints `ok` or `failed` for each
"""
import socket
import sys
import threading
import time

ANSWER = bytes(20_000)
LIFETIME_SECONDS = 600


def serve(address, port, mode):
    family = socket.AF_INET6 if ':' in address else socket.AF_INET
    server = socket.socket(family, socket.SOCK_DGRAM if mode in ('udp', 'dns') else socket.SOCK_STREAM)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    server.bind((address, port))
    if mode in ('tcp', 'stuck'):
        server.listen(1 if mode == 'stuck' else 128)
    print('ready', flush=True)
    while mode == 'udp':
        server.sendto(*server.recvfrom(100))
    while mode == 'dns':
        query, client = server.recvfrom(512)
        server.sendto(query[:2] + b'\x81\x83' + query[4:], client)
    while mode == 'tcp':
        with server.accept()[0] as connection:
            try:
                connection.sendall(ANSWER)
            except OSError:
                pass  # A probe closes its connection at once.
    time.sleep(LIFETIME_SECONDS)


def request(host, port, protocol):
    try:
        with socket.socket(type=socket.SOCK_DGRAM if protocol == 'udp' else socket.SOCK_STREAM) as client:
            client.settimeout(1.5)
            client.connect((host, port))
            if protocol == 'udp':
                client.send(b'x')
            is_ok = client.recv(1) == b'x' if protocol == 'udp' else client.makefile('rb').read() == ANSWER
    except OSError:
        is_ok = False
    sys.stdout.write('ok\n' if is_ok else 'failed\n')
    sys.stdout.flush()


role, host, port, mode = sys.argv[1:]
if role == 'server':
    serve(host, int(port), mode)
else:
    for _ in range(5 * LIFETIME_SECONDS):
        threading.Thread(target=request, args=(host, int(port), mode), daemon=True).start()
        time.sleep(0.2)
