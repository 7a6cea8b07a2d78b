"""Delays the frames between two new tap devices, for kernels without netem. Usage: TAP TAP MILLISECONDS"""
import asyncio
import fcntl
import os
import struct
import sys

TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0002, 0x1000


def create_tap(name):
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
    return descriptor


def forward(source, target):
    loop.call_later(float(sys.argv[3]) / 1000, os.write, target, os.read(source, 65536))


loop = asyncio.new_event_loop()
first, second = create_tap(sys.argv[1]), create_tap(sys.argv[2])
loop.add_reader(first, forward, first, second)
loop.add_reader(second, forward, second, first)
print("ready", flush=True)
loop.run_forever()
