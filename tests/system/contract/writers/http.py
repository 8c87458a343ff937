"""The HTTP API."""

from .writer import TTL, Writer


class HttpWriter(Writer):
    @property
    def api(self):
        return self.deployment.api

    @property
    def expects_version(self):
        return self.way.name in ("version", "lease-and-version", "results-version")

    async def prepare(self):
        if self.way.task:
            claim = {"holder": "http", "claim_ms": TTL * 1000}
            self.claim = (await self.api.call(f"POST /v1/tasks/{self.name}/claim", claim)).ok()

    async def attempt(self):
        if not self.lock:
            return await self.read_and_write({})
        wanted = {"resource": self.lock, "ttl_ms": TTL * 1000, "wait_ms": 60_000}
        lease = (await self.api.call("POST /v1/leases", wanted)).ok()["lease_id"]
        is_acknowledged = await self.read_and_write({"redfence-lease": lease})
        (await self.api.call(f"DELETE /v1/leases/{lease}")).ok()
        return is_acknowledged

    async def read_and_write(self, headers):
        count, version = await self.read(headers)
        value = str(await self.compute(count))
        write = self.complete if self.way.task else self.put
        response = await write(value, version if self.expects_version else None, headers)
        if response.status in (200, 204):
            return True
        problem = response.json()
        if self.expects_version:
            assert (response.status, problem["code"]) == (412, "conflict"), problem
        else:
            assert (response.status, problem["code"], problem.get("reason")) == (409, "fenced", "changed"), problem
        return False

    async def read(self, headers):
        response = await self.api.call(f"GET /v1/memory/{self.key}", "", headers)
        if response.status == 404:
            return None, response.json()["version"]
        return response.ok(), int(response.headers["etag"].strip('"'))

    async def put(self, value, version, headers):
        condition = {} if version is None else {"if-match": f'"{version}"'}
        return await self.api.call(f"PUT /v1/memory/{self.key}", value, headers | condition)

    async def complete(self, value, version, headers):
        condition = {} if version is None else {"expected_version": version}
        results = [{"key": self.key, "value": value, **condition}]
        body = {"task": self.claim["task"], "number": self.claim["number"], "results": results}
        return await self.api.call(f"POST /v1/tasks/{self.name}/results", body, headers)
