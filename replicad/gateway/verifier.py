"""Build ``verify.html``, a self-contained page that verifies receipts offline (docs/use/receipts.md).

The page shares its scripts with the web UI. Browsers do not load modules from local files, so the modules are bundled
here, comments included, by wrapping each in a function that returns its exports. The output depends only on the source
files and the version, so the gateway's copy is byte-identical to the release artifact.

``python -m replicad.gateway.verifier`` prints the file.
"""

from __future__ import annotations

import re
import sys
from base64 import b64encode
from hashlib import sha256
from importlib.resources import files
from string import Template
from typing import NamedTuple

from replicad import __version__
from replicad.errors import invariant

_STYLES = ("theme.css", "proof.css", "verify.css")
_IMPORT = re.compile(r'^import (?P<names>\{[\w$,\s]+\}) from "\./(?P<module>[\w.-]+)";$', re.MULTILINE)
_EXPORT = re.compile(r"^export (?=(?:const|class|function|async function) (?P<name>[\w$]+))", re.MULTILINE)
# Other import and export syntax, and sequences that affect where the HTML parser ends a script.
_UNSUPPORTED = re.compile(r"^import\b|^export\b|</script|<!--", re.MULTILINE | re.IGNORECASE)


class VerifierPage(NamedTuple):
    """The generated page and its embedded Content-Security-Policy."""

    content: bytes
    policy: str


def verifier_page() -> VerifierPage:
    """Return verify.html with its styles and scripts inlined."""
    style = "".join(f"\n{_source(name)}" for name in _STYLES)
    script = "\nconst modules = {};\n" + "".join(map(_as_function, _with_imports("verify.js")))
    policy = (
        f"default-src 'none'; script-src {_hash_source(script)}; style-src {_hash_source(style)}; img-src data:;"
        " base-uri 'none'; form-action 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
    )
    html = Template(_source("verify.html")).substitute(policy=policy, style=style, script=script, version=__version__)
    return VerifierPage(html.encode(), policy)


def _source(name: str) -> str:
    return (files("replicad.gateway") / "static" / name).read_text(encoding="utf-8")


def _with_imports(module: str) -> list[str]:
    """Return a module and its transitive imports in dependency order, without duplicates."""
    needed = []
    for statement in _IMPORT.finditer(_source(module)):
        needed += _with_imports(statement["module"])
    return [*dict.fromkeys(needed), module]


def _as_function(module: str) -> str:
    """Return a statement that runs a module in a private scope and stores its exports in ``modules``."""
    source = _source(module)
    exports = ", ".join(_EXPORT.findall(source))
    body = _IMPORT.sub(r'const \g<names> = modules["\g<module>"];', _EXPORT.sub("", source))
    invariant(not _UNSUPPORTED.search(body), f"{module} uses syntax that cannot be bundled into verify.html")
    return f'\nmodules["{module}"] = (() => {{\n{body}\nreturn {{ {exports} }};\n}})();\n'


def _hash_source(text: str) -> str:
    """Return the Content-Security-Policy hash source that allows this inline script or style."""
    digest = sha256(text.encode()).digest()
    return f"'sha256-{b64encode(digest).decode()}'"


if __name__ == "__main__":
    sys.stdout.buffer.write(verifier_page().content)
