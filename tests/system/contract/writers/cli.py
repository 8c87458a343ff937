"""`redfence memory`."""

import json

from .writer import Writer

# The exit code for a missing value, and for another version.
MISMATCH = 1


class CliWriter(Writer):
    async def prepare(self):
        pass

    async def attempt(self):
        code, output = await self.deployment.memory("get", self.key)
        assert code in (0, MISMATCH), output
        entry = json.loads(output) if code == 0 else {"text": None}
        condition = f"--if-version={entry['version']}" if code == 0 else "--if-absent"
        value = str(await self.compute(entry["text"]))
        code, output = await self.deployment.memory("put", self.key, value, condition)
        assert code in (0, MISMATCH), output
        return code == 0
