"""Runs the pods of deploy/kubernetes as plain processes.

Commands, arguments, variables, volumes and probes come from the manifests. Each pod gets a loopback address of its own,
which replaces 0.0.0.0 and the name of its Service. A directory replaces each volume.
"""

import itertools
import json
import os
import re
import socket
import ssl
import subprocess
import time

import httpx
import yaml
from harness.programs import BINARY, CHECKOUT, require
from host import LIMIT, http, status, until

FILES = sorted((CHECKOUT / "deploy/kubernetes").glob("*.yaml"))
OBJECTS = {(it["kind"], it["metadata"]["name"]): it for file in FILES for it in yaml.safe_load_all(file.read_text())}
TOKEN = "the-token-of-the-application"

APPLICATION = {
    "report": 'echo "$REDFENCE_TOKEN" >>reports',
    # A signal is deferred until the start is recorded, so that no term has only a stop.
    "scheduler": """stop() { echo "stop $REDFENCE_TOKEN" >>terms; exit; }
trap 'is_stopping=1' TERM
echo "start $REDFENCE_TOKEN" >>terms
trap stop TERM
[ -z "${is_stopping:-}" ] || stop
sleep 9999 & wait""",
}


def certificate(folder, name):
    require("openssl")
    issue = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -keyout tls.key"
    issue += f" -out tls.crt -addext subjectAltName={name} -addext basicConstraints=CA:FALSE"
    subprocess.run(issue.split(), cwd=folder, check=True, capture_output=True)
    return folder / "tls.crt", folder / "tls.key"


class Cluster:
    def __init__(self, host):
        self.host, self.pods, self.numbers = host, [], itertools.count(10)
        # A reserved port is unique on this machine, and so are addresses that are made from it.
        self.network = "127.{}.{}".format(*divmod(host.port(), 256))
        files = certificate(host.folder, "DNS:redfence.redfence")
        tokens = json.dumps([{"name": "app", "token": TOKEN, "rights": ["lock", "read", "write"]}])
        self.secrets = {
            "redfence-nodes": {"password": "the-password"},
            "redfence-server": {"tokens.json": tokens, "store": host.node().url},
            "redfence-tls": {file.name: file.read_text() for file in files},
        }
        for name, script in APPLICATION.items():
            host.write(name, f"#!/bin/sh\n{script}\n")
            (host.folder / name).chmod(0o755)
        for name in ("reports", "terms"):
            host.write(name, "")
        headers = {"host": "redfence.redfence:7420", "authorization": f"Bearer {TOKEN}"}
        context = ssl.create_default_context(cafile=files[0])
        self.client = host.stack.enter_context(httpx.Client(headers=headers, verify=context, trust_env=False))

    def node(self, index, binary=BINARY):
        return Pod(self, OBJECTS["StatefulSet", "redfence-nodes"], index, binary)

    def start(self, kind, name, binary=BINARY):
        return Pod(self, OBJECTS[kind, name], next(self.numbers), binary)

    def call(self, server, method, path, **options):
        url = f"https://{server.address}:{OBJECTS['Service', 'redfence']['spec']['ports'][0]['port']}/v1{path}"
        return self.client.request(method, url, extensions={"sni_hostname": "redfence.redfence"}, **options)

    def resolve(self, match):
        service = OBJECTS["Service", match[1]]["spec"]
        assert service["publishNotReadyAddresses"]
        return f"{self.network}.{int(service['selector']['statefulset.kubernetes.io/pod-name'][-1]) + 1}"

    def scrape(self):
        results = {}
        for pod in list(self.pods):
            if port := pod.template.get("metadata", {}).get("annotations", {}).get("prometheus.io/port"):
                try:
                    results[pod.name] = http.get(f"http://{pod.address}:{port}/metrics").text + "\nup 1"
                except httpx.TransportError:
                    results[pod.name] = "up 0"
        return results


class Pod:
    def __init__(self, cluster, workload, number, binary):
        self.cluster, self.programs = cluster, {"redfence": binary, "redis-server": require("redis-server")}
        self.name, self.address = f"{workload['metadata']['name']}-{number}", f"{cluster.network}.{number + 1}"
        self.workload = workload["spec"].get("jobTemplate", workload)["spec"]
        self.template = self.workload["template"]
        claims = [claim["metadata"] for claim in self.workload.get("volumeClaimTemplates", [])]
        self.volumes = {volume["name"]: self.create(volume) for volume in self.template["spec"]["volumes"] + claims}
        self.containers = [Container(self, spec) for spec in self.template["spec"]["containers"]]
        cluster.pods.append(self)

    def create(self, volume):
        folder = self.cluster.host.folder / self.name / volume["name"]
        folder.mkdir(parents=True, exist_ok=True)
        if "secret" in volume:
            for key, value in self.cluster.secrets[volume["secret"]["secretName"]].items():
                (folder / key).write_text(value)
        return folder

    def passes(self, probe):
        return all(container.passes(probe) for container in self.containers)

    def await_ready(self):
        for probe in ("startupProbe", "readinessProbe", "livenessProbe"):
            until(lambda probe=probe: self.passes(probe))
        return self

    def wait(self):
        codes = [container.process.wait(LIMIT) for container in self.containers]
        self.cluster.pods.remove(self)
        return codes

    def delete(self):
        for container in self.containers:
            if hook := container.spec.get("lifecycle", {}).get("preStop"):
                time.sleep(hook["sleep"]["seconds"])
            container.process.terminate()
        return self.wait()


class Container:
    def __init__(self, pod, spec):
        self.pod, self.spec = pod, spec
        self.mounts = {mount["mountPath"]: pod.volumes[mount["name"]] for mount in spec["volumeMounts"]}
        self.mounts["/app"], self.variables = pod.cluster.host.folder, {}
        for source in spec.get("envFrom", []):
            self.variables |= OBJECTS["ConfigMap", source["configMapRef"]["name"]]["data"]
        for variable in spec.get("env", []):
            self.variables[variable["name"]] = self.value(variable)
        self.environment = {name: self.localize(value) for name, value in self.variables.items()}
        command = self.command(map(self.expand, spec["command"] + spec.get("args", [])))
        self.process = pod.cluster.host.spawn(*command, **self.environment)

    def value(self, variable):
        match variable:
            case {"valueFrom": {"secretKeyRef": {"name": name, "key": key}}}:
                return self.pod.cluster.secrets[name][key]
            case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                return {"metadata.name": self.pod.name, "status.podIP": self.pod.address}[path]
        return self.expand(variable["value"])

    def expand(self, text):
        return re.sub(r"\$\((\w+)\)", lambda match: self.variables[match[1]], text)

    def localize(self, text):
        text = re.sub(r"([\w-]+)\.redfence(?=:)", self.pod.cluster.resolve, text.replace("0.0.0.0", self.pod.address))
        return re.sub("|".join(self.mounts), lambda match: str(self.mounts[match[0]]), text)

    def command(self, words):
        name, *arguments = words
        return [self.pod.programs[name], *map(self.localize, arguments)]

    def passes(self, probe):
        assert self.process.poll() is None, f"{self.pod.name} has ended"
        ports = {port["name"]: port["containerPort"] for port in self.spec.get("ports", [])}
        match self.spec.get(probe):
            case None:
                return True
            case {"httpGet": {"path": path, "port": port}}:
                return status(f"http://{self.pod.address}:{ports[port]}{path}") == 200
            case {"tcpSocket": {"port": port}}:
                with socket.socket() as client:
                    return client.connect_ex((self.pod.address, ports[port])) == 0
        # The kubelet does not expand references to a pod's fields in a probe.
        command = self.command(self.spec[probe]["exec"]["command"])
        environment = self.environment | {"PATH": os.environ["PATH"]}
        return subprocess.run(command, env=environment, capture_output=True).returncode == 0
