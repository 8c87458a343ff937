"""One holder for each interface. Each uses its interface as the manual tells a user to."""

from .http import HttpHolder
from .mcp import McpHolder
from .python import AsyncHolder, BlockingHolder
from .run import RunHolder
from .rust import RustHolder

HOLDERS = {
    "rust": RustHolder,
    "http": HttpHolder,
    "python": BlockingHolder,
    "python-async": AsyncHolder,
    "mcp": McpHolder,
    "run": RunHolder,
}
