"""Answers HTTP and UDP with its name: backend.py NAME PORT DIRECTORY.

/health fails while the file DIRECTORY/NAME.sick exists. While DIRECTORY/NAME.calls exists, the
program calls port 80 of the name in it. Python starts faster than Node.js.
"""
import os
import socket
import sys
import threading
import time

name, port, directory = sys.argv[1], int(sys.argv[2]), sys.argv[3]


def serve_udp():
    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    server.bind(('', port))
    while True:
        server.sendto(name.encode(), server.recvfrom(100)[1])


def call():
    while True:
        time.sleep(0.5)
        try:
            with open(f'{directory}/{name}.calls') as file:
                with socket.create_connection((file.read(), 80), 2) as connection:
                    connection.sendall(b'GET / HTTP/1.0\r\n\r\n')
                    connection.recv(4096)
        except OSError:
            pass


def answer(connection):
    with connection:
        is_sick = b'/health' in connection.recv(4096) and os.path.exists(f'{directory}/{name}.sick')
        status = 503 if is_sick else 200
        connection.sendall(f'HTTP/1.0 {status} X\r\nx-backend: {name}\r\n\r\n{name}'.encode())


threading.Thread(target=serve_udp, daemon=True).start()
threading.Thread(target=call, daemon=True).start()
listener = socket.create_server(('', port), backlog=1024)
while True:
    threading.Thread(target=answer, args=(listener.accept()[0],), daemon=True).start()
