"""What a proxy or TLS refuses is rejected without a retry, and nginx can serve a URL prefix."""

import asyncio
import socket
import subprocess
from pathlib import Path

import pytest
from harness.programs import require
from harness.servers import free_port
from proxy import response
from support import eventually

import redfence

CALLS = {
    "read": lambda rf: rf.memory.get("key"),
    "write": lambda rf: rf.memory.write("key", 1),
    "async write": lambda rf: asyncio.run(rf.asynchronous.memory.write("key", 1)),
    "task": lambda rf: rf.tasks("queue").add("task"),
}


def page(status):
    return lambda forward: response(status, b"<html>")


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize(
    ("status", "advice"), [(301, "final URL"), (401, "credentials"), (404, "check the URL"), (413, "size limit")]
)
def test_a_refusal_by_a_proxy_is_not_retried(flaky, proxy, call, status, advice):
    proxy.once("/healthz", page(status))
    proxy.once("/v1/", page(status))
    with pytest.raises(redfence.Rejected, match=f"HTTP {status} .*{advice}") as refused:
        CALLS[call](flaky)
    assert isinstance(refused.value, redfence.Unavailable)


def test_a_refused_acquire_or_release_is_not_retried(flaky, proxy, key):
    lease = flaky.acquire(key, ttl=300)
    proxy.once("POST /v1/leases ", page(401))
    with pytest.raises(redfence.Rejected, match="HTTP 401"):
        flaky.acquire(f"{key}/other")
    proxy.once("DELETE", page(401))
    assert lease.release() == "unknown"


@pytest.mark.parametrize("status", [404, 408, 429, 502, 503])
def test_an_outage_at_a_proxy_is_retried(flaky, proxy, key, status):
    flaky.memory.write(key, 1)
    proxy.once("PUT", page(status))
    assert flaky.memory.write(key, 2) == 2


def test_a_refusal_does_not_hide_an_unanswered_write(flaky, proxy, key):
    proxy.lose_response("PUT")
    proxy.once("PUT", page(401))
    with pytest.raises(redfence.Unknown, match="HTTP 401"):
        flaky.memory.write(key, 1)


@pytest.fixture(scope="module")
def nginx(tmp_path_factory):
    """The ports and certificate of an nginx with the shipped configuration, and with a usual one below /decoding/."""
    program = require("nginx")
    require("openssl")
    folder = tmp_path_factory.mktemp("nginx")
    make = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=redfence"
    make += " -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out certificate.pem"
    subprocess.run(make.split(), cwd=folder, check=True, capture_output=True)
    command = [redfence.server.binary(), "serve", "--embedded=3", "--listen=127.0.0.1:0", "--stop-with-stdin"]
    server = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    url = server.stdout.readline().strip()
    shipped = (Path(__file__).parents[2] / "deploy/nginx/redfence.conf").read_text()
    temporary = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))

    def start():
        """Fails if another process has taken one of the ports meanwhile."""
        ports = {name: free_port() for name in ("plain", "tls", "mutual")}
        (folder / "nginx.conf").write_text(f"""
            daemon off; master_process off; pid nginx.pid; events {{}}
            http {{
                access_log off; {temporary}
                ssl_certificate certificate.pem; ssl_certificate_key key.pem;
                server {{
                    listen 127.0.0.1:{ports["plain"]}; listen 127.0.0.1:{ports["tls"]} ssl;
                    {shipped.replace("http://127.0.0.1:7420", url)}
                    location /decoding/ {{ proxy_pass {url}/; }}
                }}
                server {{
                    listen 127.0.0.1:{ports["mutual"]} ssl;
                    ssl_verify_client on; ssl_client_certificate certificate.pem;
                }}
            }}""")
        process = subprocess.Popen([program, "-p", folder, "-c", "nginx.conf", "-e", "stderr"])
        eventually(lambda: (folder / "nginx.pid").exists() or process.poll() is not None)
        return process.poll() is None and (process, ports)

    process, ports = start() or start() or pytest.fail("nginx did not start")
    with process:
        yield ports, folder / "certificate.pem"
        process.kill()
    server.communicate()


def test_nginx_keeps_names_intact_below_a_prefix(nginx):
    ports, certificate = nginx
    names = ["a/b", "b", "/b", "a//b", "a/../b", "a/", "a%2Fb", "a b?c#d&é"]
    with redfence.Client(f"https://127.0.0.1:{ports['tls']}/redfence", verify=certificate) as rf:
        for name in names:
            with rf.lock(name) as lease:
                assert rf.locked(name)
                rf.memory.write(name, name, lease=lease)
        assert [rf.memory.get(name) for name in names] == names
        assert sorted(rf.memory.keys("a/")) == sorted(name for name in names if name.startswith("a/"))
        rf.memory.raw.write("large", bytes(2 << 20))


def test_a_decoded_slash_is_explained(nginx):
    with redfence.Client(f"http://127.0.0.1:{nginx[0]['plain']}/decoding") as rf:
        with pytest.raises(redfence.Rejected, match="proxy must forward the path without decoding"):
            rf.memory.write("a/b", 1)
        with pytest.raises(redfence.Rejected, match="HTTP 413"):
            rf.memory.raw.write("large", bytes(2 << 20))


@pytest.mark.parametrize(
    ("port", "trusted", "message"),
    [("tls", False, "CERTIFICATE_VERIFY_FAILED"), ("plain", True, "TLS with"), ("mutual", True, "HTTP 400")],
)
def test_a_refused_handshake_is_rejected(nginx, port, trusted, message):
    ports, certificate = nginx
    with redfence.Client(f"https://127.0.0.1:{ports[port]}/redfence", verify=certificate if trusted else True) as rf:
        for call in CALLS.values():
            with pytest.raises(redfence.Rejected, match=message):
                call(rf)


def test_an_unreachable_address_does_not_hide_a_bad_certificate(nginx, monkeypatch):
    with socket.socket() as unused, redfence.Client("https://127.0.0.1") as rf:
        unused.bind(("127.0.0.1", 0))
        addresses = [(socket.AF_INET, ("127.0.0.1", nginx[0]["tls"])), (socket.AF_INET, unused.getsockname())]
        monkeypatch.setattr(rf.transport.endpoint, "cached_addresses", lambda: addresses)
        with pytest.raises(redfence.Rejected, match="CERTIFICATE_VERIFY_FAILED"):
            rf.memory.get("key")
