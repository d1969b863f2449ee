"""Makes the network device `delay`, which returns each packet after so many milliseconds."""

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque

TUNSETIFF, TUN_WITHOUT_HEADER = 0x400454CA, 0x1001

device = os.open("/dev/net/tun", os.O_RDWR)
fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"delay", TUN_WITHOUT_HEADER))
delay, queue = int(sys.argv[1]) / 1000, deque()
while True:
    if select.select([device], [], [], max(0, queue[0][0] - time.monotonic()) if queue else None)[0]:
        queue.append((time.monotonic() + delay, os.read(device, 65536)))
    while queue and queue[0][0] <= time.monotonic():
        os.write(device, queue.popleft()[1])
