"""Checks which cipher the programs prefer on a CPU with AES instructions, and on an emulated one without them.

The end that dials decides, except on the client port. So the test listens, and reads the ClientHello.
"""

import shutil
import socket
from collections.abc import Callable
from pathlib import Path

from aioquic.buffer import Buffer
from aioquic.quic.crypto import CryptoPair
from aioquic.quic.packet import QuicFrameType, pull_quic_header
from aioquic.tls import CipherSuite
from host import PATIENCE_S, Host
from scenario import phase
from stores import Secured, founder_command, write_settings

# An emulated member needs the long timeouts of `wan`.
EMULATED_SETTINGS = "network_profile = 'wan'"
TLS_PORT = 4701
PEER_PORT = 4702
TLS_RECORD_HEADER_BYTES = 5
# A ClientHello begins with its type, its length, a version and 32 random bytes.
SESSION_ID_OFFSET = 38
TLS_1_3_SUITES = {CipherSuite.AES_128_GCM_SHA256, CipherSuite.AES_256_GCM_SHA384, CipherSuite.CHACHA20_POLY1305_SHA256}


def offered_suites(hello: bytes) -> list[int]:
    fields = Buffer(data=hello[SESSION_ID_OFFSET:])
    fields.pull_bytes(fields.pull_uint8())
    return [fields.pull_uint16() for _ in range(fields.pull_uint16() // 2)]


def offer_over_tcp(host: Host, command: str) -> list[int]:
    with socket.create_server(("127.0.0.1", TLS_PORT)) as listener:
        listener.settimeout(PATIENCE_S)
        dialer = host.start("dialer", command)
        with listener.accept()[0] as connection, connection.makefile("rb") as stream:
            header = stream.read(TLS_RECORD_HEADER_BYTES)
            hello = stream.read(int.from_bytes(header[-2:]))
            dialer.crash()
    return offered_suites(hello)


def offer_over_quic(host: Host, command: str) -> list[int]:
    """The keys of QUIC's first packet follow from its header, so anyone can decrypt that packet."""
    with socket.socket(type=socket.SOCK_DGRAM) as listener:
        listener.bind(("127.0.0.1", PEER_PORT))
        listener.settimeout(PATIENCE_S)
        dialer = host.start("dialer", command)
        datagram = listener.recv(65_535)
        dialer.crash()
    packet = Buffer(data=datagram)
    header = pull_quic_header(packet)
    keys = CryptoPair()
    keys.setup_initial(header.destination_cid, is_client=False, version=header.version)
    frames = Buffer(data=keys.decrypt_packet(datagram[: header.packet_length], packet.tell(), 0)[1])
    kind, offset = frames.pull_uint_var(), frames.pull_uint_var()
    assert (kind, offset) == (QuicFrameType.CRYPTO, 0), "the first packet does not begin with the ClientHello"
    return offered_suites(frames.pull_bytes(frames.pull_uint_var()))


def served_cipher(host: Host, program: str) -> str:
    """The cipher that a client gets which prefers AES, as OpenSSL does."""
    with Secured(host, [program], EMULATED_SETTINGS) as store:
        name, port = store.address(1).split(":")
        with store.tls.wrap_socket(socket.create_connection((name, int(port))), server_hostname=name) as connection:
            return connection.cipher()[0]


def check_preference(host: Host, launch: Callable[[str], str], cipher: str) -> None:
    served = served_cipher(host, launch("aspen-node"))
    assert cipher in served, f"the client port chose {served}"

    write_settings(host, {1: "127.0.0.1:4611", 2: f"127.0.0.1:{PEER_PORT}"})
    node = f"{founder_command(1, launch('aspen-node'))} --http-addr 127.0.0.1:4610 --iroh-addr 127.0.0.1:4611"
    url = f"https://127.0.0.1:{TLS_PORT}"
    offers = {
        "the command": offer_over_tcp(host, f"{launch('aspen')} --addr {url} --ca-cert ca.pem get key"),
        "a node that dials a peer": offer_over_quic(host, node),
        "a node with a relay that dials a peer": offer_over_quic(host, f"{node} --iroh-relay {url}"),
        "a node that dials its relay": offer_over_tcp(host, f"{node} --iroh-relay {url}"),
    }
    shutil.rmtree("aspen1")
    for dialer, suites in offers.items():
        first = CipherSuite(suites[0]).name
        assert cipher in first, f"{dialer} prefers {first}"
        assert TLS_1_3_SUITES <= set(suites), f"{dialer} offers only {suites}"


def choose_ciphers(host: Host) -> None:
    with phase("a CPU with AES instructions prefers AES"):
        assert "aes" in Path("/proc/cpuinfo").read_text().split(), "this machine has no AES instructions"
        check_preference(host, lambda program: program, "AES")
    with phase("a CPU without AES instructions prefers ChaCha20"):
        check_preference(host, lambda program: f"qemu-x86_64 -cpu Nehalem {shutil.which(program)}", "CHACHA20")
