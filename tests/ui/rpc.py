"""Registers nodes as agents do: net/rpc with msgpack, as man/holdfast-protocol.7 describes it."""
import socket
import struct
import uuid


def pack(value):
    """Msgpack of the few types that a registration has."""
    if value is None:
        return b'\xc0'
    if value is True or value is False:
        return b'\xc3' if value else b'\xc2'
    if isinstance(value, int):
        return struct.pack('>Bq', 0xd3, value)
    if isinstance(value, str):
        data = value.encode()
        return struct.pack('>BI', 0xdb, len(data)) + data
    if isinstance(value, bytes):
        return struct.pack('>BI', 0xc6, len(value)) + value
    if isinstance(value, (list, tuple)):
        return struct.pack('>BI', 0xdd, len(value)) + b''.join(map(pack, value))
    return struct.pack('>BI', 0xdf, len(value)) + b''.join(pack(k) + pack(v) for k, v in value.items())


def unpack(stream):
    """The next value of a stream."""
    first = stream.read(1)
    if not first:
        raise ConnectionError('the server closed the connection')
    kind = first[0]
    if kind <= 0x7f:
        return kind
    if kind >= 0xe0:
        return kind - 256
    if 0x80 <= kind <= 0x8f:
        return {unpack(stream): unpack(stream) for _ in range(kind & 15)}
    if 0x90 <= kind <= 0x9f:
        return [unpack(stream) for _ in range(kind & 15)]
    if 0xa0 <= kind <= 0xbf:
        return stream.read(kind & 31).decode(errors='replace')
    if kind in (0xc0, 0xc2, 0xc3):
        return {0xc0: None, 0xc2: False, 0xc3: True}[kind]
    numbers = {0xca: '>f', 0xcb: '>d', 0xcc: '>B', 0xcd: '>H', 0xce: '>I', 0xcf: '>Q',
               0xd0: '>b', 0xd1: '>h', 0xd2: '>i', 0xd3: '>q'}
    if kind in numbers:
        form = numbers[kind]
        return struct.unpack(form, stream.read(struct.calcsize(form)))[0]
    lengths = {0xc4: '>B', 0xc5: '>H', 0xc6: '>I', 0xd9: '>B', 0xda: '>H', 0xdb: '>I',
               0xdc: '>H', 0xdd: '>I', 0xde: '>H', 0xdf: '>I'}
    form = lengths[kind]
    length = struct.unpack(form, stream.read(struct.calcsize(form)))[0]
    if kind in (0xdc, 0xdd):
        return [unpack(stream) for _ in range(length)]
    if kind in (0xde, 0xdf):
        return {unpack(stream): unpack(stream) for _ in range(length)}
    return stream.read(length).decode(errors='replace')


class Rpc:
    """One connection to a server's RPC port."""

    def __init__(self, address):
        host, port = address.rsplit(':', 1)
        self.socket = socket.create_connection((host, int(port)), 20)
        self.socket.sendall(b'\x01')
        self.stream = self.socket.makefile('rb')
        self.seq = 0

    def send(self, method, body):
        """Sends a call; `reply` reads its answer."""
        self.seq += 1
        self.socket.sendall(pack({'ServiceMethod': method, 'Seq': self.seq}) + pack(body))

    def reply(self):
        """The answer to the next call that was sent."""
        head, body = unpack(self.stream), unpack(self.stream)
        if head.get('Error'):
            raise RuntimeError(head['Error'])
        return body

    def close(self):
        """Ends the connection, and with it the ways to its nodes."""
        self.stream.close()
        self.socket.close()


def register(rpc, nodes):
    """Registers nodes, given as dicts of what differs, many at a time. Says their ids."""
    ids = []
    for start in range(0, len(nodes), 100):
        batch = nodes[start:start + 100]
        for given in batch:
            node = {'ID': str(uuid.uuid4()), 'SecretID': str(uuid.uuid4()), 'Datacenter': 'dc1', 'Name': 'node',
                    'HTTPAddr': '10.0.0.1:4646', 'Status': 'ready', 'NodeClass': '', 'NodePool': 'default',
                    'Attributes': {'kernel.name': 'linux', 'cpu.arch': 'amd64', 'os.name': 'debian',
                                   'nomad.version': '2.0.5'}, 'Meta': {}}
            node.update(given)
            ids.append(node['ID'])
            rpc.send('Node.Register', {'Node': node, 'WriteRequest': {}, 'Region': 'global'})
        for _ in batch:
            rpc.reply()
    return ids
