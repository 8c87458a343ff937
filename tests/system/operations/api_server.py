"""A real Kubernetes API server on etcd, without controllers or kubelets."""

import ssl
from contextlib import suppress

import httpx
from harness.programs import CHECKOUT, require
from host import LIMIT, until
from pods import certificate

TOKEN = "the-token-of-the-administrator"
NAMESPACE = "redfence"


class ApiServer:
    """Its namespace enforces the restricted pod security level, and warns of workloads that would violate it."""

    def __init__(self, host):
        program = require(CHECKOUT / "target/kubernetes/bin/kube-apiserver", "kube-apiserver")
        store = f"http://127.0.0.1:{host.port()}"
        peers = f"--listen-peer-urls=http://127.0.0.1:{host.port()}"
        host.start(require("etcd"), f"--listen-client-urls={store}", f"--advertise-client-urls={store}", peers)
        chain, key = certificate(host.folder, "IP:127.0.0.1")
        host.write("tokens.csv", f"{TOKEN},admin,1,system:masters")
        port = host.port()
        options = {
            "etcd-servers": store,
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "secure-port": port,
            "permit-address-sharing": "true",
            "endpoint-reconciler-type": "none",
            "tls-cert-file": chain,
            "tls-private-key-file": key,
            "token-auth-file": "tokens.csv",
            "service-account-key-file": chain,
            "service-account-signing-key-file": key,
            "service-account-issuer": "test",
        }
        self.process = host.start(program, *(f"--{name}={value}" for name, value in options.items()))
        client = httpx.Client(
            base_url=f"https://127.0.0.1:{port}",
            headers={"authorization": f"Bearer {TOKEN}"},
            verify=ssl.create_default_context(cafile=chain),
            trust_env=False,
            timeout=LIMIT,
        )
        self.http = host.stack.enter_context(client)
        until(self.is_ready)
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        namespace = {"metadata": {"name": NAMESPACE, "labels": labels}}
        self.http.post("/api/v1/namespaces", json=namespace).raise_for_status()

    def is_ready(self):
        assert self.process.poll() is None
        with suppress(httpx.TransportError):
            return self.http.get("/readyz").is_success

    def objections(self, item):
        """Applies the object as `kubectl apply --server-side` does, and returns the errors and warnings."""
        group = "api" if item["apiVersion"] == "v1" else "apis"
        resources = f"/{group}/{item['apiVersion']}/namespaces/{NAMESPACE}/{item['kind'].lower()}s"
        response = self.http.patch(
            f"{resources}/{item['metadata']['name']}",
            params={"fieldManager": "test", "fieldValidation": "Strict"},
            headers={"content-type": "application/apply-patch+yaml"},
            json=item,
        )
        return response.headers.get_list("warning") if response.is_success else [response.text]
