"""Private CAs, and uploads that a server refuses early with and without TLS."""

from __future__ import annotations

import json
import shlex
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import unittest
from contextlib import contextmanager, suppress
from itertools import product
from pathlib import Path

from kvstore_client import KvError

from .servers import DEADLINE, Server
from .test_cases import finished
from .test_transports import CLIENTS

NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
KEY_USAGE = "-addext keyUsage=critical,keyCertSign,cRLSign"
PROBLEM = json.dumps({"type": "urn:kvstore:problem:too-large", "detail": "Too large."}).encode()
REFUSAL = b"HTTP/1.1 413 Content Too Large\r\nContent-Length: %d\r\n\r\n%s" % (len(PROBLEM), PROBLEM)


@contextmanager
def refusing_server(context, response, bytes_read, closes):
    """Responds to one request after its first bytes, and reads no more."""
    done = threading.Event()

    def serve():
        connection = listener.accept()[0]
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with context.wrap_socket(connection, server_side=True) if context else connection as client, suppress(OSError):
            with client.makefile("rb") as request:
                request.read(bytes_read)
            client.sendall(response)
            if not closes:
                done.wait(DEADLINE)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        try:
            yield f"{'https' if context else 'http'}://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            done.set()


class Tls(unittest.IsolatedAsyncioTestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = Path(folder.name)
        self.ca, self.certificate, self.key = (str(self.folder / name) for name in ("ca.pem", "cert.pem", "key.pem"))

    def openssl(self, arguments):
        subprocess.run(["openssl", "req", "-x509", *shlex.split(arguments)], cwd=self.folder, check=True, capture_output=True)

    def create_certificates(self, ca_options, node_options=""):
        """Follows the first step of docs/operations/production.md."""
        self.openssl(f"{NEW_KEY} -days 3650 -subj /CN=kvstore-ca {ca_options} -keyout ca-key.pem -out ca.pem")
        self.openssl(
            f"{NEW_KEY} -days 365 -subj /CN=n1 -CA ca.pem -CAkey ca-key.pem {node_options} "
            "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out cert.pem"
        )

    def start_server(self):
        server = Server({"KVSTORE_TLS_CERT": self.certificate, "KVSTORE_TLS_KEY": self.key})
        self.addCleanup(server.end)
        return server.url

    def strict_verification(self):
        """Returns a value for `verify` with the checks that are the default since Python 3.13."""
        if sys.version_info >= (3, 13):
            return self.ca
        context = ssl.create_default_context(cafile=self.ca)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    async def assert_advice(self, url, advice):
        for client in CLIENTS:
            with self.assertRaisesRegex(KvError, advice) as raised:
                await finished(client(url, verify=self.strict_verification()).get("k"))
            self.assertFalse(raised.exception.is_retryable)

    async def test_the_ca_of_the_production_guide_is_trusted(self):
        self.create_certificates(KEY_USAGE)
        url = self.start_server()
        for client, verify in product(CLIENTS, (self.ca, self.strict_verification())):
            kv = client(url, verify=verify, retries=0)
            await finished(kv.put("k", b"\xff" * (8 << 20)))
            self.assertEqual(len(await finished(kv.get("k", b""))), 8 << 20)
            await finished(kv.close())

    async def test_the_advice_for_a_ca_without_key_usage_works_without_touching_the_server(self):
        self.create_certificates("")
        url = self.start_server()
        await self.assert_advice(url, f"create the CA certificate again, with the same key and the openssl option {KEY_USAGE}")

        self.openssl(f"-key ca-key.pem -days 3650 -subj /CN=kvstore-ca {KEY_USAGE} -out ca.pem")
        for client in CLIENTS:
            self.assertIsNone(await finished(client(url, verify=self.strict_verification()).get("k")))

    async def test_the_other_faults_of_strict_verification_name_their_extension(self):
        self.create_certificates(f"{KEY_USAGE} -addext basicConstraints=CA:TRUE")
        await self.assert_advice(self.start_server(), "the CA certificate again.* basicConstraints=critical")

        self.create_certificates(KEY_USAGE, "-addext authorityKeyIdentifier=none")
        await self.assert_advice(self.start_server(), "the server's certificate again.* authorityKeyIdentifier=keyid")

    async def test_an_early_refusal_of_a_large_upload_is_read(self):
        self.create_certificates(KEY_USAGE)
        secure = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        secure.load_cert_chain(self.certificate, self.key)
        body = bytes(32 << 20)
        endings = (
            (REFUSAL, False, "too-large"),
            (REFUSAL, True, "too-large"),
            (REFUSAL[:-1], True, "unreachable"),
            (b"", True, "unreachable"),
        )

        for client, context, bytes_read, (response, closes, code) in product(CLIENTS, (None, secure), (1, 1 << 20), endings):
            with self.subTest(client=client, is_secure=bool(context), bytes_read=bytes_read, closes=closes, code=code):
                with refusing_server(context, response, bytes_read, closes) as url:
                    kv = client(url, verify=self.ca, retries=0)
                    with self.assertRaises(KvError) as raised:
                        await finished(kv.put("k", body))
                    await finished(kv.close())
                self.assertEqual(raised.exception.code, code, raised.exception)
