"""Sphinx configuration. Sphinx objects are typed as Any because Sphinx is not installed where mypy runs."""

from __future__ import annotations

import builtins
import re
from pathlib import Path
from typing import Any

from replicad import __version__
from scripts.docs_site.references import public_names

project = "replicad"
release = __version__
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon", "sphinx_copybutton"]

myst_heading_anchors = 6  # GitHub-style anchors for all heading levels
myst_enable_extensions = ["deflist", "fieldlist"]  # for the generated pages
smartquotes = False  # would turn the "--" in options into a dash

autoclass_content = "both"  # constructor arguments are documented in __init__
autodoc_default_options = {"members": True}
autodoc_member_order = "bysource"
autodoc_inherit_docstrings = False
autodoc_preserve_defaults = True
napoleon_use_ivar = True  # render attributes as a compact list
python_maximum_signature_line_length = 88
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"replicad {release}"
html_static_path = ["static"]
html_css_files = ["site.css"]
html_search_scorer = str(Path(__file__).with_name("search.js"))
html_copy_source = False
html_show_copyright = False
html_domain_indices = False
copybutton_exclude = ".gp, .go"  # do not copy prompts and output from Python examples


def setup(app: Any) -> None:
    app.connect("autodoc-process-signature", _blocking_signature)
    app.connect("autodoc-process-bases", _public_bases)
    app.connect("autodoc-skip-member", _skip_tuple_field)
    app.connect("autodoc-process-docstring", _drop_tuple_docstring)
    app.connect("missing-reference", _unlinked_type, priority=900)  # run after Sphinx's own handlers


def _blocking_signature(_app: Any, _kind: str, name: str, *details: Any) -> tuple[str, str] | None:
    """Fix the return type of a Client method, which inherits its annotations from the async method that it wraps."""
    *_, arguments, result = details
    if not (name.startswith("replicad.client.Client.") and result):
        return None
    result = re.sub(r"AsyncGenerator\[(.*), None\]", r"Iterator[\1]", result)
    result = result.replace("consumers.AsyncSubscription", "Subscription")
    return arguments, result.replace("Async", "")


def _public_bases(_app: Any, _name: str, described: type, _options: Any, bases: list[type]) -> None:
    """Replace each base class of an exception with its nearest public ancestor."""
    if not issubclass(described, Exception):
        return
    importable = [*public_names().values(), *vars(builtins).values()]
    for index, base in enumerate(bases):
        bases[index] = next(ancestor for ancestor in base.__mro__ if ancestor in importable)


def _skip_tuple_field(_app: Any, _kind: str, _name: str, member: object, *_details: Any) -> bool | None:
    """Skip named tuple fields, which the class docstring already covers. Returning None defers to Sphinx."""
    return True if (member.__doc__ or "").startswith("Alias for field number") else None


def _drop_tuple_docstring(*details: Any) -> None:
    """Remove the auto-generated docstring of a named tuple's constructor."""
    *_, lines = details
    if lines and lines[0].startswith("Create new instance of"):
        lines.clear()


def _unlinked_type(_app: Any, _environment: Any, reference: Any, text: Any) -> Any:
    """Render an unresolved type reference as plain text. Return None for other references so that Sphinx warns.

    Signatures mention standard library, third-party and private types that the site does not document.
    """
    if reference.get("refdomain") != "py":
        return None
    is_type_of_attribute = text.tagname == "literal_emphasis"
    if is_type_of_attribute or hasattr(builtins, reference["reftarget"]):
        return text
    ancestor = reference.parent
    while ancestor is not None:
        if ancestor.tagname == "desc_signature":
            return text
        ancestor = ancestor.parent
    return None
